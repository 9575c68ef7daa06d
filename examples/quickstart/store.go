package main

import (
	"context"
	"errors"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
)

type backend interface {
	store.Backend
	Close() error
}

// A place is where the store is.
type place struct {
	where string // what -store takes
	run   string // the name of this run: of its schema or database on a server
}

// medium outlives the handles on it, but not the process.
var medium = memory.NewMedium()

func (p place) inMemory() bool { return p.where == "memory" }

func (p place) scheme() string {
	scheme, _, _ := strings.Cut(p.where, "://")
	return scheme
}

func (p place) onPostgres() bool { return p.scheme() == "postgres" || p.scheme() == "postgresql" }

func (p place) onMongo() bool { return p.scheme() == "mongodb" || p.scheme() == "mongodb+srv" }

func (p place) onServer() bool { return p.onPostgres() || p.onMongo() }

func open(ctx context.Context, p place) (backend, error) { return openWithClock(ctx, p, nil) }

// openWithClock and openServer are all that a program says of the store that it uses. A nil clock is the real one.
func openWithClock(ctx context.Context, p place, clock countersign.Clock) (backend, error) {
	switch {
	case p.onServer():
		return openServer(ctx, p, clock)
	case p.scheme() == "memory":
		return memory.OpenWith(medium, &memory.Options{Clock: clock}), nil
	}
	return sqlite.Open(ctx, p.where, &sqlite.Options{Clock: clock})
}

// leave removes what this run has made on a server. A file stays.
func leave(ctx context.Context, p place) error {
	db, err := open(ctx, p)
	if err != nil {
		return err
	}
	return errors.Join(dropFromServer(ctx, db, p), db.Close())
}
