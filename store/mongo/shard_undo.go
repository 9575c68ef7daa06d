package mongo

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// Until the stage emptying, the old collections have all records. So a conversion that can't go on is undone:
//
//  1. The progress gets the stage undoing. Its new revision stops each page that another process is copying.
//  2. The copies are deleted, because erasure would not reach them.
//  3. The old collections lose their validators.
//  4. The layout's document is deleted, and the store can be opened.
//
// Steps 2 and 3 can't commit together with the progress. If a slow process repeated them after a new conversion had begun, that one
// would lose records. So only one process undoes at a time. It holds a lease, which it renews by saving the progress, and its commands
// end with that lease. Others take over only after they have seen no renewal for twice as long. No two clocks are compared.

// undoLease is how long a process may undo before it saves the progress again.
const undoLease = 30 * time.Second

// giveUp undoes the conversion after a failure that would come again, and returns that failure.
func (c *sharder) giveUp(ctx context.Context, progress shardingProgress, cause *store.UnusableError) error {
	if err := c.checkPrivileges(ctx); err != nil { // or else the copies would be lost, and the store still closed
		return err
	}
	if err := c.undo(ctx, progress); err != nil {
		return err
	}
	return &store.UnusableError{Reason: "the conversion was undone, and the store can be used as before: " + cause.Reason, Err: cause.Err}
}

// undo returns a [*racedError] if the stored progress has another revision.
func (c *sharder) undo(ctx context.Context, progress shardingProgress) error {
	progress = progress.nextStage(undoing)
	progress.Lease = undoLease
	for {
		leased, cancel := context.WithTimeout(ctx, undoLease)
		err := c.save(leased, progress)
		if err != nil {
			cancel()
			return err
		}
		progress.Revision++
		err = c.reopen(leased, progress.Revision)
		cancel()
		if needsMoreTime := mongo.IsTimeout(err) && ctx.Err() == nil; !needsMoreTime {
			return err
		}
	}
}

// reopen does the steps 2 to 4. If its context ends, the copies that it has deleted stay deleted.
func (c *sharder) reopen(ctx context.Context, revision int64) error {
	if _, err := c.sharded.DeleteMany(ctx, bson.D{}); err != nil {
		return fmt.Errorf("deleting the copies: %w", err)
	}
	for _, collection := range c.old {
		if err := c.store.modify(ctx, collection, bson.E{Key: "validator", Value: bson.D{}}); err != nil {
			return err
		}
	}
	_, err := c.store.schema.DeleteOne(ctx, layoutAt(revision))
	return err
}

// awaitUndo waits for the process that undoes the conversion. If that has stopped, it takes its place.
func (c *sharder) awaitUndo(ctx context.Context, progress shardingProgress) error {
	for began := time.Now(); time.Since(began) < 2*progress.Lease; {
		if !pause(ctx, conversionPause) {
			return ctx.Err()
		}
		found, err := c.store.readLayout(ctx)
		if err != nil || found == nil || found.Progress.Revision != progress.Revision {
			return err
		}
	}
	return c.undo(ctx, progress)
}

// isFrozen reports whether an old collection refuses all writes.
func (c *sharder) isFrozen(ctx context.Context) (bool, error) {
	frozen, err := c.store.Database().ListCollectionSpecifications(ctx, bson.M{
		"name":                     bson.M{"$in": bson.A{c.old[0].Name(), c.old[1].Name()}},
		"options.validator.layout": refuseWrites[0].Value,
	})
	return len(frozen) > 0, err
}
