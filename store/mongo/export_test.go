package mongo

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/backend/mongouri"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// CheckServer is what Open makes of a server that says so of itself.
func CheckServer(setName, message string, wireVersion int32) error {
	return hello{SetName: setName, Message: message, MaxWireVersion: wireVersion}.check()
}

// DatabaseOf is the database that a connection string names.
var DatabaseOf = mongouri.Database

// Wrap is what a caller learns of an error of the driver.
func Wrap(ctx context.Context, err error) error { return wrap(ctx, err, 0) }

// Patient is the context of a command in a transaction.
var Patient = patient

// Watching reports whether the store's change stream is open.
func Watching(s *Store) bool { return s.watching.open.Load() }

// ShardWithoutRouter is Shard, but also gives a replica set the sharded layout.
func ShardWithoutRouter(ctx context.Context, client *mongo.Client, opts *Options, progress func(copied, total int64)) error {
	s, err := onClient(ctx, client, opts)
	if err != nil {
		return err
	}
	return s.shard(ctx, progress)
}

// SetRivals makes the store behave as if its claims had just met those of others, or never had.
func SetRivals(s *Store, hasRivals bool) {
	for i := range s.rivals {
		r := &s.rivals[i]
		r.mu.Lock()
		r.seenAt = time.Time{}
		r.mu.Unlock()
		if hasRivals {
			r.note()
		}
	}
}

// KeepTickets lets the store's tickets and rivalries outlast a test, as they outlast a claim on a healthy server.
func KeepTickets(s *Store) {
	for i := range s.rivals {
		s.rivals[i].extraTime = time.Hour
	}
}

// OpenTransactions counts the listed sessions whose transaction is not over.
func OpenTransactions(s *Store) int {
	s.heartbeat.mu.Lock()
	defer s.heartbeat.mu.Unlock()
	return s.heartbeat.open
}

// WaitingTransactions counts the new transactions that wait for their admission.
func WaitingTransactions(s *Store) int {
	s.admission.mu.Lock()
	defer s.admission.mu.Unlock()
	return s.admission.queue.Len()
}
