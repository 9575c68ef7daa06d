package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/backend/sqlitename"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
)

// An access says what a command does with the store.
type access int

const (
	reads   access = iota // the store is opened so that it can't be changed, if the database has that
	writes                // the tables must exist
	creates               // they are created or updated
	itself                // the command opens the store itself
	noStore               // the command takes no database
)

// A database is an open store.
type database struct {
	backend
	engine engine.Store
	close  func() error
}

type backend interface {
	store.Backend
	store.Transactor
	retention.Store
}

// openPatience is how long a server can take before the operator is told. MongoDB's client waits for one for 30 seconds.
var openPatience = 2 * time.Second

// noteAfter prints a note after a delay, unless stop is called first. Nothing is printed after stop has returned.
func (c *call) noteAfter(delay time.Duration, text string) (stop func()) {
	printed := make(chan struct{})
	timer := time.AfterFunc(delay, func() {
		defer close(printed)
		c.note(text)
	})
	return func() {
		if !timer.Stop() {
			<-printed
		}
	}
}

// open opens the store of the call.
func (c *call) open(ctx context.Context, a access) (*database, error) {
	if a != creates && (isPostgres(c.database) || isMongo(c.database)) {
		stop := c.noteAfter(c.patience, "The database has not answered yet. Still trying: check its address, or press Ctrl-C.")
		defer stop()
	}
	db, err := open(ctx, c.database, c.tables, a)
	switch {
	case err == nil || isPostgres(c.database) || isMongo(c.database): // a connection string can have a password
		return db, err
	case isConnectionString(c.database):
		return nil, errors.New(hideConnectionStrings(err.Error(), []string{c.database}))
	case c.variable == commonVariable:
		return nil, fmt.Errorf("%s, which %s names: %w", c.database, c.variable, err)
	case c.named:
		return nil, fmt.Errorf("the argument %q was taken for the database, a SQLite file: %w", c.database, err)
	}
	return nil, fmt.Errorf("%s: %w", c.database, err)
}

// filePath returns the path in the name of a SQLite database. A name that Open would refuse stays as it is.
func filePath(name string) string {
	parsed, err := sqlitename.Parse(name)
	if err != nil {
		return name
	}
	return parsed.Path
}

func open(ctx context.Context, name, tables string, a access) (*database, error) {
	switch {
	case isPostgres(name):
		return openPostgres(ctx, name, &postgres.Options{Schema: tables, Keys: port.NoKeys{}}, a)
	case isMongo(name):
		openMongo := mongo.OpenExisting // MongoDB has no connection for reading only
		if a == creates {
			openMongo = mongo.Open
		}
		db, err := openMongo(ctx, name, &mongo.Options{Prefix: tables, Keys: port.NoKeys{}})
		if err != nil {
			return nil, err
		}
		return &database{db, db.Store, db.Close}, nil
	}
	if parsed, err := sqlitename.Parse(name); err == nil { // else Open says what is wrong with the name
		if err := checkFile(parsed.Path, a == creates); err != nil {
			return nil, err
		}
	}
	o := &sqlite.Options{Prefix: tables, Keys: port.NoKeys{}}
	if a != creates {
		db, err := sqlite.OpenReadOnly(ctx, name, o) // so that a wrong name makes no file, and old tables stay as they are
		if err != nil {
			return nil, err
		}
		if a == reads {
			return &database{db, db.Store, db.Close}, nil
		}
		if err := db.Close(); err != nil {
			return nil, err
		}
	}
	db, err := sqlite.Open(ctx, name, o)
	if err != nil {
		return nil, err
	}
	return &database{db, db.Store, db.Close}, nil
}

func openPostgres(ctx context.Context, dsn string, o *postgres.Options, a access) (*database, error) {
	config, err := parsePostgres(dsn)
	if err != nil {
		return nil, err
	}
	if a == creates {
		db, err := postgres.Open(ctx, dsn, o)
		if err != nil {
			return nil, err
		}
		return &database{db, db.Store, db.Close}, nil
	}
	if a == reads {
		config.ConnConfig.RuntimeParams["default_transaction_read_only"] = "on"
	}
	db, err := newPostgres(ctx, config, o)
	if err != nil && strings.Contains(err.Error(), "startup parameter") { // PgBouncer doesn't know it
		delete(config.ConnConfig.RuntimeParams, "default_transaction_read_only")
		return newPostgres(ctx, config, o)
	}
	return db, err
}

func newPostgres(ctx context.Context, config *pgxpool.Config, o *postgres.Options) (*database, error) {
	pool, err := pgxpool.NewWithConfig(ctx, config.Copy())
	if err != nil {
		return nil, errors.New("the connection string can't be used")
	}
	db, err := postgres.New(ctx, pool, o)
	if err != nil {
		pool.Close()
		return nil, err
	}
	return &database{db, db.Store, func() error { defer pool.Close(); return db.Close() }}, nil
}
