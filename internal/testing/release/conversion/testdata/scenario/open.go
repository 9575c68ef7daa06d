package scenario

import (
	"context"
	"os"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

// A Database is an open store.
type Database interface {
	store.Backend
	Close() error
}

// Open opens the file, the schema or the database of this name.
func Open(ctx context.Context, kind, name string) (Database, error) {
	switch kind {
	case "sqlite":
		return sqlite.Open(ctx, name, &sqlite.Options{Prefix: Prefix, BusyTimeout: time.Minute})
	case "postgres":
		return postgres.Open(ctx, os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), &postgres.Options{Schema: name, BusyTimeout: time.Minute})
	}
	return mongo.Open(ctx, os.Getenv("COUNTERSIGN_TEST_MONGO_URI"), &mongo.Options{Database: name, Prefix: Prefix, BusyTimeout: time.Minute})
}
