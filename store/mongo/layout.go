package mongo

import (
	"context"
	"errors"

	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// layoutID is the _id of the document among the schema's versions that says that the store has the sharded layout. A release that
// does not know it takes it for a version, which is too new.
const layoutID = firstformat.LockoutVersion + 1

// A layout is that document.
type layout struct {
	Version  version          `bson:",inline"`
	Progress shardingProgress `bson:"sharding"`
}

var (
	errShardingUnfinished = &store.UnusableError{Reason: "the conversion to the sharded layout is not finished: wait for it, or run countersign migrate -shard again"}
	errLayoutChanged      = &store.UnusableError{Reason: "the store was converted to the sharded layout: open it again"}
)

// readLayout returns nil for the unsharded layout.
func (s *Store) readLayout(ctx context.Context) (*layout, error) {
	var found layout
	// A router's time can be behind, so this is no snapshot. The context may carry a session.
	err := s.schema.FindOne(mongo.NewSessionContext(ctx, nil), bson.D{{Key: "_id", Value: int64(layoutID)}}).Decode(&found)
	if errors.Is(err, mongo.ErrNoDocuments) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &found, nil
}

// findLayout makes a store that nobody uses yet work on the layout that the database has.
func (s *Store) findLayout(ctx context.Context) error {
	found, err := s.readLayout(ctx)
	if err == nil {
		err = s.findCollections(ctx)
	}
	if err != nil || found == nil {
		return err
	}
	if found.Progress.Stage != shardingDone {
		return errShardingUnfinished
	}
	s.rows = s.sharded
	s.events = s.rows
	s.directory = &directory{collectionOf: s.collectionOf}
	// A router passes a change on only when it has heard from every shard, and an idle one speaks every ten seconds.
	s.options.PollOnly = true
	s.startEngine()
	return nil
}

func (s *Store) isSharded() bool { return s.directory != nil }

// checkLayoutUnchanged is [engine.Options.Newer]. It tells a process that has outlived the conversion, or the step of a
// later release, why its requests fail.
func (s *Store) checkLayoutUnchanged(ctx context.Context) error {
	_, err := s.schemaVersion(mongo.NewSessionContext(ctx, nil))
	if tooNew, ok := errors.AsType[*store.SchemaVersionError](err); ok {
		return tooNew
	}
	if s.isSharded() {
		return nil
	}
	if found, _ := s.readLayout(ctx); found != nil {
		return errLayoutChanged
	}
	return nil
}
