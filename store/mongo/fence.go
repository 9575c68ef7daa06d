package mongo

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store/internal/migrate"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// The step that begins the eighth format must stop the writes of older processes that are still running. A validator
// stops no deletion. So the step moves the data to other collections by renaming them. Each old name gets a fence: a
// collection whose validator refuses all their writes. A new store has no fence, and keeps the plain names.

const (
	fencedVersion = 5
	movedSuffix   = "_8"
	strayInfix    = "_stray_"
	fenceMark     = "releases up to 0.13 are shut out"

	// queueTime is how long a renaming gets to reach the queue of its collection's lock.
	queueTime = 100 * time.Millisecond

	quietTime     = 5 * time.Second
	quietAttempts = 3
)

// findCollections makes a store that nobody uses yet work on the moved collections, if it has them. Call it after
// reading the version, because another process can be migrating.
func (s *Store) findCollections(ctx context.Context) error {
	db := s.Database()
	collections := map[string]**mongo.Collection{"rows": &s.rows, "events": &s.events, "sharded": &s.sharded}
	var names []string
	for name := range collections {
		names = append(names, s.options.Prefix+name+movedSuffix)
	}
	existing, err := db.ListCollectionNames(ctx, bson.M{"name": bson.M{"$in": names}})
	for name, collection := range collections {
		if moved := s.options.Prefix + name + movedSuffix; slices.Contains(existing, moved) {
			*collection = db.Collection(moved)
		}
	}
	if s.isSharded() {
		s.rows, s.events = s.sharded, s.sharded
	}
	return err
}

// refuseLiveProcesses fails while the migration would shut out a listed process, or could lose the writes of another.
func (s *Store) refuseLiveProcesses(ctx context.Context) error {
	isOld := func() (bool, error) {
		found, err := s.schemaVersion(ctx)
		return err == nil && found.Found < fencedVersion, wrap(ctx, err, 0)
	}
	if err := migrate.RefuseLiveProcesses(ctx, s.Store, database{s}.Now, isOld); err != nil || !s.isRouted {
		return err
	}
	// A sharded cluster lets writes in between the two renamings of replaceWithFence, and mergeStrays can't take all
	// of them. So nobody may be writing.
	// What looks like a write can be the migration of another process, which ends within a few attempts.
	for range quietAttempts {
		isQuiet, failure := s.isQuiet(ctx)
		if isStillOld, err := isOld(); err != nil || !isStillOld || isQuiet {
			return err
		}
		if failure != nil && !hasCode(failure, codeNoCollectionToConvert) {
			return failure
		}
	}
	return migrate.LiveProcess("a process that is not listed", "It has written in the last few seconds")
}

// isQuiet reports whether nobody writes to the store for quietTime.
func (s *Store) isQuiet(ctx context.Context) (bool, error) {
	before, err := s.countWrites(ctx)
	if err != nil {
		return false, err
	}
	select {
	case <-timer.After(quietTime):
	case <-ctx.Done():
	}
	after, err := s.countWrites(ctx)
	return err == nil && after == before, err
}

// countWrites returns how many writes the shards have counted for the collections with data.
func (s *Store) countWrites(ctx context.Context) (writes int64, _ error) {
	local := options.Collection().SetReadConcern(readconcern.Local())
	for _, collection := range []*mongo.Collection{s.rows, s.events} {
		cursor, err := collection.Clone(local).Aggregate(ctx, bson.A{
			bson.M{"$collStats": bson.M{"latencyStats": bson.M{}}},
			bson.M{"$project": bson.M{"writes": "$latencyStats.writes.ops"}},
		})
		if err != nil {
			return 0, err
		}
		var shards []struct {
			Writes int64 `bson:"writes"`
		}
		if err := cursor.All(ctx, &shards); err != nil {
			return 0, err
		}
		for _, shard := range shards {
			writes += shard.Writes
		}
	}
	return writes, nil
}

// fenceCollections is the step with the number fencedVersion.
func fenceCollections(ctx context.Context, s *Store) error {
	rows, events := "rows", "events"
	if s.isSharded() { // the other two are empty, and refuse writes already
		rows, events = "sharded", "sharded"
	}
	names := slices.Compact([]string{events, rows})
	for _, name := range names {
		if err := s.fence(ctx, s.options.Prefix+name); err != nil {
			return err
		}
	}
	// The tripwires come first, because a stray can stop the migration for long.
	if err := s.plantTripwires(ctx, s.options.Prefix+rows, s.options.Prefix+events); err != nil {
		return err
	}
	for _, name := range names {
		if err := s.mergeStrays(ctx, s.options.Prefix+name); err != nil {
			return err
		}
	}
	return nil
}

// fence moves the collection of this name, and leaves a fence. Several processes can do so at once, and after a crash:
// no renaming replaces a collection, and each attempt begins with what exists.
func (s *Store) fence(ctx context.Context, name string) error {
	moved := name + movedSuffix
	for {
		found, err := s.Database().ListCollectionSpecifications(ctx, bson.M{"name": bson.M{"$in": bson.A{name, moved}}})
		if err != nil {
			return err
		}
		old := slices.IndexFunc(found, func(c mongo.CollectionSpecification) bool { return c.Name == name })
		switch {
		case len(found) == 0: // checkCollections reports that
			return nil
		case old < 0:
			err = s.createFence(ctx, name)
		case len(found) == 1:
			err = s.replaceWithFence(ctx, name, moved)
		case isFence(found[old]):
			return nil
		default:
			err = s.replaceWithFence(ctx, name, name+strayInfix+strings.ToLower(rand.Text()[:8]))
		}
		isRace := hasCode(err, codeNamespaceExists, codeNoCollectionToConvert, codeLockBusy, codeConflictingOperation)
		canRepeat := isRace || repeatable(err)
		if err != nil && (!canRepeat || !pause(ctx, conversionPause)) {
			return err
		}
	}
}

func isFence(c mongo.CollectionSpecification) bool {
	mark, _ := c.Options.Lookup("validator", "fence").StringValueOK()
	return mark == fenceMark
}

func (s *Store) createFence(ctx context.Context, name string) error {
	onlyTripwires := bson.M{"fence": fenceMark, "turn": bson.M{"$exists": false}} // each update sets turn
	return s.Database().CreateCollection(ctx, name, options.CreateCollection().SetValidator(onlyTripwires))
}

// replaceWithFence renames a collection, and gives its name to a fence.
//
// MongoDB can't swap two names, and a write between two renamings would create the collection again. So a transaction
// holds the collection's lock until both wait for it. A replica set then runs one right after the other, also if
// this process dies. A sharded cluster leaves a gap: see [Store.mergeStrays].
func (s *Store) replaceWithFence(ctx context.Context, name, to string) error {
	db := s.Database()
	fence := name + "_fence_" + strings.ToLower(rand.Text()[:8])
	if err := s.createFence(ctx, fence); err != nil {
		return err
	}
	defer func() { _ = db.Collection(fence).Drop(ctx) }() // it is left only after a failure
	session, err := s.client.StartSession()
	if err != nil {
		return err
	}
	defer session.EndSession(ctx)
	if err := session.StartTransaction(TransactionOptions().SetReadConcern(readconcern.Local())); err != nil {
		return err
	}
	// No document has this _id, and a router asks every shard for it.
	if _, err := db.Collection(name).DeleteMany(mongo.NewSessionContext(ctx, session), byID(fence)); err != nil {
		return err
	}
	var renaming sync.WaitGroup
	var errs [2]error
	for i, names := range [][2]string{{name, to}, {fence, name}} {
		renaming.Go(func() {
			errs[i] = runOnAdmin(ctx, s.client, bson.D{
				{Key: "renameCollection", Value: db.Name() + "." + names[0]},
				{Key: "to", Value: db.Name() + "." + names[1]},
				{Key: "writeConcern", Value: bson.M{"w": "majority"}},
			})
		})
		time.Sleep(queueTime)
	}
	_ = session.AbortTransaction(ctx) // otherwise the server ends it
	renaming.Wait()
	return cmp.Or(errs[0], errs[1])
}
