package mongo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/internal/migrate"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// A step is one numbered step of the schema. Steps go forward only, and each can
// be run by many processes at once, and again.
//
// New columns and tables need no step, because rows are documents. A new index of an old
// table does, if its columns exist already: the rows have no entry in it yet, and older
// releases make none. A table that gets its second index moves to another collection, see
// collectionOf.
type step struct {
	// oldestLibrary is the oldest schema version that a library may know and
	// still use a database after this step, so that old and new processes can run
	// side by side while a new release is rolled out.
	oldestLibrary int

	// run is nil if the step changes nothing. Such a step is not recorded, and counts as done with the one before it.
	run func(ctx context.Context, s *Store) error
}

// Steps 2 and 3 have no document. One would let 72a88a7, which knows a version 2 of its own, open a converted store, and the
// conversion keeps its progress under number 2: see convert.go.
//
// Step 4 refuses that release, and those from 1c69713 to 1d212f7b, which know version 1. Release 6918a618 knows version 3.
//
// Step 5 begins the eighth format, and shuts out all releases up to 0.13: see fence.go.
//
// Steps 6 and 7 tell releases 0.15 and 0.16 from the ones before them, and shut nobody out.
var steps = []step{
	{oldestLibrary: 1, run: createRows}, {oldestLibrary: 1}, {oldestLibrary: 1}, {oldestLibrary: 3, run: recordOnly},
	{oldestLibrary: 5, run: fenceCollections}, {oldestLibrary: 5, run: recordOnly}, {oldestLibrary: 5, run: recordOnly},
}

// recordOnly is a step whose only effect is its document among the versions.
func recordOnly(context.Context, *Store) error { return nil }

// createRows makes the collections explicitly, since not every server can do so inside a
// transaction, and their indexes.
func createRows(ctx context.Context, s *Store) error {
	if s.isSharded() { // it has lost its versions, and has other indexes
		return nil
	}
	for collection, n := range map[*mongo.Collection]int{s.rows: rowsIndexes, s.events: eventsIndexes} {
		if err := collection.Database().CreateCollection(ctx, collection.Name()); err != nil && !hasCode(err, codeNamespaceExists) {
			return err
		}
		indexes := make([]mongo.IndexModel, n)
		for i := range indexes {
			indexes[i] = mongo.IndexModel{
				Keys:    bson.D{{Key: indexField(i), Value: 1}},
				Options: options.Index().SetName(indexField(i)).SetSparse(true).SetUnique(true),
			}
		}
		if _, err := collection.Indexes().CreateMany(ctx, indexes); err != nil {
			return s.explainIndexConflict(err)
		}
	}
	return nil
}

// A version is a document of the collection of schema versions, one for each
// step that was run.
type version struct {
	Version       int64 `bson:"_id"`
	OldestLibrary int64 `bson:"oldest_library"`
	AppliedAt     int64 `bson:"applied_at"` // microseconds since 1970, UTC
}

// migrate converts the first format, runs the missing steps, and then the backfill. Only ctx limits the first and the last.
func (s *Store) migrate(ctx context.Context) error {
	if err := s.convertFirstFormat(ctx); err != nil {
		return err
	}
	from, err := s.runSteps(ctx)
	if err != nil {
		return err
	}
	if from > 0 && from < fencedVersion {
		s.deleteIdleLeases(ctx)
	}
	return engine.Initialise(ctx, s.Store)
}

// deleteIdleLeases deletes the rows that the seventh format has kept for each key that a relay has ever claimed. The
// backfill deletes what this leaves, also after an error, but needs a transaction for each page.
func (s *Store) deleteIdleLeases(ctx context.Context) {
	first := placeOf(formerLeases)
	idle := bson.M{"_id": span{low: first, high: beyond(first)}.filter(), "at": nil}
	_, _ = s.events.DeleteMany(ctx, idle, options.DeleteMany().SetHint(idIndex))
}

// runSteps runs the steps that are missing, and returns the version that it has found. A step's version is written
// after the step, so who sees the version has everything of it.
func (s *Store) runSteps(ctx context.Context) (from int, _ error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	found, err := s.schemaVersion(ctx)
	if err != nil {
		return 0, wrap(ctx, err, 0)
	}
	if found.Found == 0 {
		if err := s.restoreLayout(ctx); err != nil {
			return 0, wrap(ctx, err, 0)
		}
	}
	if err := s.findLayout(ctx); err != nil {
		return 0, wrap(ctx, err, 0)
	}
	if found.Found == 0 {
		err = s.createSchema(ctx)
	} else if found.Found < found.Known {
		err = s.updateSchema(ctx, found.Found)
	}
	if err != nil {
		return 0, wrap(ctx, err, 0)
	}
	if err := s.checkCollections(ctx); err != nil {
		return 0, wrap(ctx, err, 0)
	}
	return found.Found, wrap(ctx, s.checkIndexes(ctx, max(found.Found, found.Known)), 0)
}

// createSchema runs the steps for a new store, which needs no fence. It records the last one first, so that no other
// process takes the store for that of an older release.
func (s *Store) createSchema(ctx context.Context) error {
	for i, step := range steps {
		if step.run != nil && i+1 != fencedVersion {
			if err := step.run(ctx, s); err != nil {
				return fmt.Errorf("migration %d: %w", i+1, err)
			}
		}
	}
	for i, step := range slices.Backward(steps) {
		if step.run != nil {
			if err := s.recordStep(ctx, i+1); err != nil {
				return fmt.Errorf("migration %d: %w", i+1, err)
			}
		}
	}
	return nil
}

// updateSchema runs the steps after a version.
func (s *Store) updateSchema(ctx context.Context, from int) error {
	if from < fencedVersion {
		if err := s.refuseLiveProcesses(ctx); err != nil {
			return err
		}
	}
	for i := from; i < len(steps); i++ {
		if steps[i].run == nil {
			continue
		}
		err := steps[i].run(ctx, s)
		if err == nil {
			err = s.findCollections(ctx)
		}
		if err == nil {
			err = s.recordStep(ctx, i+1)
		}
		if err != nil {
			return fmt.Errorf("migration %d: %w", i+1, err)
		}
	}
	return nil
}

func (s *Store) recordStep(ctx context.Context, number int) error {
	_, err := s.schema.InsertOne(ctx, version{
		Version: int64(number), OldestLibrary: int64(steps[number-1].oldestLibrary), AppliedAt: s.systemTime().UnixMicro(),
	})
	if hasCode(err, codeDuplicateKey) {
		return nil
	}
	return err
}

func (s *Store) systemTime() time.Time {
	if s.options.Clock != nil {
		return s.options.Clock.Now()
	}
	return time.Now()
}

// schemaVersion reads the version of the schema. A schema that needs a newer
// library is an error.
func (s *Store) schemaVersion(ctx context.Context) (*store.SchemaVersionError, error) {
	found := &store.SchemaVersionError{Known: len(steps)}
	cursor, err := s.schema.Find(ctx, bson.D{})
	if err != nil {
		return nil, err
	}
	var versions []version
	if err := cursor.All(ctx, &versions); err != nil {
		return nil, err
	}
	for _, v := range versions {
		if int(v.Version) > found.Found && v.Version != layoutID {
			found.Found, found.Oldest = int(v.Version), int(v.OldestLibrary)
		}
	}
	if found.Found > found.Known && found.Oldest > found.Known {
		return nil, found
	}
	for found.Found < found.Known && steps[found.Found].run == nil {
		found.Found++
	}
	return found, nil
}

// checkCollections refuses a collection that somebody else has made in another
// way: ids are compared byte by byte, which a collation does not do.
func (s *Store) checkCollections(ctx context.Context) error {
	names := []string{s.rows.Name(), s.events.Name()}
	all, err := s.rows.Database().ListCollectionSpecifications(ctx, bson.D{{Key: "name", Value: bson.D{{Key: "$in", Value: names}}}})
	if err != nil {
		return err
	}
	found := map[string]bool{}
	for _, c := range all {
		if c.Type != "" && c.Type != "collection" {
			return &store.UnusableError{Reason: fmt.Sprintf("%q is a %s, not a collection", c.Name, c.Type)}
		}
		if _, err := c.Options.LookupErr("collation"); err == nil {
			return &store.UnusableError{Reason: fmt.Sprintf("the collection %q has a collation, and ids are compared byte by byte", c.Name)}
		}
		found[c.Name] = true
	}
	for _, name := range names {
		if !found[name] {
			return &store.UnusableError{Reason: fmt.Sprintf("the collection %q is missing", name)}
		}
	}
	return nil
}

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
