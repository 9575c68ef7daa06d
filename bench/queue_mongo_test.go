package bench

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// mongoQueues compares with plain code, because River has no driver for MongoDB.
func mongoQueues(b *testing.B) (this, peer queue) {
	b.Helper()
	ours, _ := newShopDatabase(b)
	theirs, _ := newShopDatabase(b)
	jobs := theirs.Collection("jobs")
	_, err := jobs.Indexes().CreateOne(b.Context(), mongo.IndexModel{Keys: bson.D{{Key: "state", Value: 1}, {Key: "due", Value: 1}}})
	must(b, err)
	plain := plainQueue{jobs}
	return newQueue(b, newMongoStore(b, ours)), queue{record: plain.record, work: plain.work}
}

// A plainQueue has a document for each job, and no limits, retries or fencing.
type plainQueue struct{ jobs *mongo.Collection }

func (q plainQueue) record(ctx context.Context, ids ...int) error {
	documents := make([]bson.M, len(ids))
	for i, id := range ids {
		documents[i] = bson.M{"_id": id, "state": "waiting", "due": time.Now()}
	}
	_, err := q.jobs.InsertMany(ctx, documents)
	return err
}

// work needs a backlog. Four goroutines were faster than 2, 8 or 16, because all of them go for the first job.
func (q plainQueue) work(ctx context.Context, handle func(id int), done func(n int)) error {
	const goroutines = 4
	failures := make([]error, goroutines)
	var workers sync.WaitGroup
	for i := range failures {
		workers.Go(func() {
			err := q.workOnce(ctx, handle)
			for ; err == nil; err = q.workOnce(ctx, handle) {
				done(1)
			}
			if ctx.Err() == nil && !errors.Is(err, mongo.ErrNoDocuments) {
				failures[i] = err
			}
		})
	}
	workers.Wait()
	return errors.Join(failures...)
}

func (q plainQueue) workOnce(ctx context.Context, handle func(id int)) error {
	var claimed struct {
		ID int `bson:"_id"`
	}
	due := bson.M{"state": "waiting", "due": bson.M{"$lte": time.Now()}}
	lease := bson.M{"$set": bson.M{"state": "running", "due": time.Now().Add(time.Minute)}}
	if err := q.jobs.FindOneAndUpdate(ctx, due, lease, options.FindOneAndUpdate().SetSort(bson.M{"due": 1})).Decode(&claimed); err != nil {
		return err
	}
	handle(claimed.ID)
	_, err := q.jobs.UpdateByID(ctx, claimed.ID, bson.M{"$set": bson.M{"state": "done"}})
	return err
}
