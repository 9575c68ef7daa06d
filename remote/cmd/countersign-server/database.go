package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/builtin"
)

// patience is how long opening can take before the operator is told. MongoDB's client waits for a server for 30 seconds.
const patience = 2 * time.Second

// openStores opens the store and its key store, if it has one. closeAll closes both. telemetry can be nil.
func openStores(ctx context.Context, c config, telemetry countersign.Telemetry, log *slog.Logger) (db builtin.Store, closeAll func() error, err error) {
	slow := time.AfterFunc(patience, func() { log.WarnContext(ctx, "server: the database is not open yet, still trying") })
	defer slow.Stop()

	if c.create {
		files, err := newFiles(c)
		if err != nil {
			return nil, nil, err
		}
		defer logNewFiles(ctx, files, log)
	}
	options := builtin.Options{Tables: c.tables, Create: c.create, Telemetry: telemetry}
	closeKeys := func() error { return nil }
	var names []any // for the log
	if c.keys != "" {
		keys, err := openStore(ctx, c.keys, builtin.Options{Tables: c.keysTables, Create: c.create})
		if err != nil {
			return nil, nil, fmt.Errorf("the key store: %w", err)
		}
		options.Keys = keys
		closeKeys = keys.Close
		names = append(names, "keys", builtin.Describe(c.keys, keys))
	}
	db, err = openStore(ctx, c.database, options)
	if err != nil {
		return nil, nil, errors.Join(err, closeKeys())
	}
	if c.tables != "" {
		names = append(names, "tables", c.tables)
	}
	log.With("database", builtin.Describe(c.database, db)).InfoContext(ctx, "server: serving a database", names...)
	return db, func() error { return errors.Join(db.Close(), closeKeys()) }, nil
}

// newFiles returns the files that -create will create. It checks both names, so that a mistake in one creates neither.
func newFiles(c config) ([]string, error) {
	file, err := builtin.NewFile(c.database)
	if err != nil || c.keys == "" {
		return []string{file}, err
	}
	keysFile, err := builtin.NewFile(c.keys)
	if err != nil {
		return nil, fmt.Errorf("the key store: %w", err)
	}
	return []string{file, keysFile}, nil
}

// logNewFiles logs those of the files that exist now, also after a start that has failed.
func logNewFiles(ctx context.Context, files []string, log *slog.Logger) {
	for _, file := range files {
		if exists(file) {
			log.InfoContext(ctx, "server: created a file", "file", file)
		}
	}
}

func openStore(ctx context.Context, name string, o builtin.Options) (builtin.Store, error) {
	db, err := builtin.Open(ctx, name, o)
	if errors.Is(err, builtin.ErrNoStore) {
		const warning = "unless the database is about to get a copy of another one, by a restore or by replication"
		return nil, fmt.Errorf("%w: check its name, or pass -create to make a new one, %s", err, warning)
	}
	return db, err
}
