package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/internal/backend/mongouri"
	"github.com/countersign/countersign/internal/nokeys"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"go.mongodb.org/mongo-driver/v2/bson"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
)

// progressPause is the least time between two lines of progress.
const progressPause = 2 * time.Second

// migrateToShards is migrate -shard.
func (c migration) migrateToShards(ctx context.Context) error {
	if !connstring.IsMongo(c.Database) {
		return c.Misused("-shard is for MongoDB: docs/run/scaling.md says how the other databases grow")
	}
	clientOptions, err := mongouri.ClientOptions(c.Database)
	if err != nil {
		return err
	}
	client, err := mongodriver.Connect(clientOptions.SetMonitor(mongo.Monitor(nil)))
	if err != nil {
		return mongouri.ErrUnreadable
	}
	defer func() { _ = client.Disconnect(ctx) }() // the result does not depend on it
	opts := &mongo.Options{Prefix: c.Tables, Keys: nokeys.Store{}, Database: mongo.DefaultDatabase}
	if name := mongouri.Database(c.Database); name != "admin" {
		opts.Database = cmp.Or(name, opts.Database)
	}
	isNew, err := lacksStore(ctx, client, opts)
	if err != nil {
		return err
	}
	if c.DryRun {
		return c.printShardingPlan(ctx, client, opts.Database, isNew)
	}
	progress := c.progressPrinter()
	outcome := result{Result: "sharded"}
	sentence := fmt.Sprintf("the store in the database %q has the sharded layout", opts.Database)
	if isNew {
		progress = nil
		outcome.Result = "created"
		sentence = fmt.Sprintf("the database %q had no store: an empty one was created, with the sharded layout", opts.Database)
	}
	err = mongo.Shard(ctx, client, opts, progress)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the conversion was interrupted, and the store may stay closed until you run this command again: %w", context.Cause(ctx))
	}
	if err != nil {
		return err
	}
	return c.Print(sentence, outcome)
}

// lacksStore reports whether the database has no store, as after a typing mistake. It leaves a store that can't be opened to
// [mongo.Shard], which may have begun to convert it.
func lacksStore(ctx context.Context, client *mongodriver.Client, opts *mongo.Options) (bool, error) {
	db, err := mongo.New(ctx, client, opts)
	if err == nil {
		return false, db.Close()
	}
	if malformed, ok := errors.AsType[*countersign.MalformedError](err); ok && malformed.Field == "database name" {
		return false, mongouri.ErrUnreadable // what stands there can be a part of a password
	}
	if version, ok := errors.AsType[*store.SchemaVersionError](err); ok && version.Found < version.Known {
		_, isFirstFormat := errors.AsType[*firstformat.UnconvertedError](err)
		return version.Found == 0 && !isFirstFormat, nil
	}
	if _, ok := errors.AsType[*store.UnusableError](err); ok {
		return false, nil
	}
	return false, err
}

// printShardingPlan first sends a command that only a router has, and only for a user with a role for the cluster.
func (c migration) printShardingPlan(ctx context.Context, client *mongodriver.Client, database string, isNew bool) error {
	if err := client.Database("admin").RunCommand(ctx, bson.D{{Key: "listShards", Value: 1}}).Err(); err != nil {
		return fmt.Errorf("-shard needs a mongos, and a user with the roles readWrite, dbAdmin and clusterManager: %w", err)
	}
	if isNew {
		plan := fmt.Sprintf("the database %q has no store: would create an empty one, with the sharded layout", database)
		return c.Print(plan, result{Result: "created", DryRun: true})
	}
	plan := fmt.Sprintf("would close the store in the database %q, and copy it into one sharded collection, unless that is done; "+
		"if a restore has left that collection unsharded, would shard it again", database)
	return c.Print(plan, result{Result: "sharded", DryRun: true})
}

// progressPrinter returns a function that prints a line now and then, and when all is copied.
func (c migration) progressPrinter() func(copied, total int64) {
	var printedAt time.Time
	var printed int64
	return func(copied, total int64) {
		if copied == printed || copied < total && time.Since(printedAt) < progressPause {
			return
		}
		printedAt = time.Now()
		printed = copied
		c.Note(fmt.Sprintf("copied %d of %d documents", copied, max(copied, total)))
	}
}
