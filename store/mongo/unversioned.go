package mongo

import (
	"context"
	"errors"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/migrate"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// A store is unversioned if it has collections and no versions, as after deleteMany on every collection. A migration runs all steps
// again, as it does for a new store.

// Codes of the server for an index that exists in another form.
const (
	codeIndexOptionsConflict  = 85
	codeIndexKeySpecsConflict = 86
)

// explainIndexConflict adds the empty collection and the remedy if the first step has met an index that is not its own.
func (s *Store) explainIndexConflict(err error) error {
	if !hasCode(err, codeIndexOptionsConflict, codeIndexKeySpecsConflict) {
		return err
	}
	return migrate.Unversioned(s.schema.Name(), &store.UnusableError{Reason: "an index was changed", Err: err})
}

// restoreLayout writes the layout's document again if an empty store has lost it. The old collections still refuse writes then.
func (s *Store) restoreLayout(ctx context.Context) error {
	if err := s.findCollections(ctx); err != nil {
		return err
	}
	wasSharded, err := (&sharder{store: s, old: [2]*mongo.Collection{s.rows, s.events}}).isFrozen(ctx)
	if err != nil || !wasSharded {
		return err
	}
	problem := s.checkShardedIsNew(ctx)
	if found, err := s.readLayout(ctx); err != nil || found != nil { // another process may have restored it, and written documents
		return err
	}
	if problem != nil {
		return migrate.Unversioned(s.schema.Name(), problem)
	}
	_, err = s.schema.InsertOne(ctx, layout{
		Version:  version{Version: layoutID, OldestLibrary: layoutID, AppliedAt: s.systemTime().UnixMicro()},
		Progress: shardingProgress{Stage: shardingDone},
	})
	if hasCode(err, codeDuplicateKey) {
		return nil
	}
	return err
}

// checkShardedIsNew returns a *store.UnusableError unless the sharded collection has its indexes, and the store has no documents.
func (s *Store) checkShardedIsNew(ctx context.Context) error {
	problems, err := compareShardedIndexes(ctx, s.sharded)
	if err != nil {
		return err
	}
	if err := migrate.Mismatch(len(steps), problems); err != nil {
		return err
	}
	for _, collection := range []*mongo.Collection{s.sharded, s.rows, s.events} {
		err := collection.Clone(options.Collection().SetReadConcern(readconcern.Majority())).FindOne(ctx, bson.D{}).Err()
		if err == nil {
			return &store.UnusableError{Reason: collection.Name() + " has documents"}
		}
		if !errors.Is(err, mongo.ErrNoDocuments) {
			return err
		}
	}
	return nil
}
