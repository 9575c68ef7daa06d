package mongo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// Shard converts a store to the sharded layout, or creates one in it, and spreads it over the shards that the cluster has. The client
// must be connected to a mongos, as a user with the roles readWrite, dbAdmin and clusterManager. Afterwards [Open] and [New] find
// the layout by themselves. docs/run/mongodb.md says when to use it.
//
// Stop the processes that use the store first: from now on their writes fail. Nobody can open the store until the conversion has
// ended. If it is interrupted, call Shard again, and it goes on. Several processes may call it at once.
// Releases that don't know the layout refuse to open it.
//
// If the store has the layout already, Shard only migrates it, and needs no more privileges than [Migrate]. But if its
// collection is no longer sharded, as after mongorestore, Shard also shards and spreads that collection again. That
// needs the role clusterManager, and the store stays open. Ranges that are too large for one move are left to the
// balancer.
//
// Shard first checks the user's privileges, the documents, and that the cluster commits a transaction on all its shards, which it does
// not if one has an arbiter. If a check fails, the error is a [*store.UnusableError], and the store stays open. If such a failure comes
// later, or to a conversion that was interrupted, Shard undoes the conversion, and the store can be opened again.
//
// progress is called after each step with the number of documents that were copied, and an estimate of all. It can be nil.
//
// The errors are those of [Open]. Without a mongos it is a [*store.UnusableError], and nothing is changed.
func Shard(ctx context.Context, client *mongo.Client, opts *Options, progress func(copied, total int64)) error {
	s, err := onClient(ctx, client, opts)
	if err != nil {
		return err
	}
	if !s.isRouted {
		return &store.UnusableError{Reason: "the sharded layout needs a sharded cluster: connect to its mongos"}
	}
	return s.shard(ctx, progress)
}

// A shardingStage is a step of the conversion. Each can run again, and in several processes at once. The values are stored.
type shardingStage int

const (
	freezing      shardingStage = iota // makes writes to the old collections fail
	copyingRows                        // page by page
	copyingEvents                      // the same for the second collection
	counting                           // finds out whether somebody has deleted old documents meanwhile, which no validator prevents
	comparing                          // deletes their copies, and counts again
	emptying                           // replaces the old collections with empty ones
	shardingDone
	undoing // in place of the next stage, after a failure: see sharder.undo
)

// shardingProgress is the stored state of the conversion.
type shardingProgress struct {
	Revision int64         `bson:"revision"` // grows with each save
	Stage    shardingStage `bson:"stage"`
	After    string        `bson:"after"`  // the last _id that this stage has dealt with
	Copied   int64         `bson:"copied"` // the number of documents in the new collection
	Total    int64         `bson:"total"`  // an estimate of those in the old ones

	Lease time.Duration `bson:"lease,omitempty"` // of the process that is undoing

	// IsSpreading is set at the stage shardingDone, while a restored collection is sharded and spread again.
	IsSpreading bool `bson:"spreading,omitempty"`
}

// nextStage returns the progress at the beginning of a stage.
func (p shardingProgress) nextStage(stage shardingStage) shardingProgress {
	p.Stage = stage
	p.After = ""
	return p
}

// A sharder converts a store. Its store has the old layout.
type sharder struct {
	store     *Store
	old       [2]*mongo.Collection // rows and events
	sharded   *mongo.Collection
	directory directory // of the old collections
}

// spreadTimeout limits the creation of the sharded collection, whose ranges move one after another.
const spreadTimeout = 10 * time.Minute

// Codes of the server that say that another process does the same, or has just done it.
const (
	codeLockBusy             = 46
	codeConflictingOperation = 117
)

func (s *Store) shard(ctx context.Context, progress func(copied, total int64)) error {
	c := &sharder{store: s}
	c.directory.collectionOf = s.collectionOf
	for {
		isDone, err := c.step(ctx, progress)
		if isDone {
			return nil
		}
		if err == nil {
			continue
		}
		if refusal, ok := errors.AsType[mongo.CommandError](err); ok && refusal.Code == codeUnauthorized {
			return &store.UnusableError{Reason: "run countersign migrate -shard as a user with the roles readWrite, dbAdmin and clusterManager", Err: refusal}
		}
		if !isStepRepeatable(err) || !pause(ctx, conversionPause) {
			return wrap(ctx, fmt.Errorf("converting to the sharded layout: %w", err), 0)
		}
	}
}

// findCollections must follow each migration, also that of another process, because it can move the collections.
func (c *sharder) findCollections(ctx context.Context) error {
	s := c.store
	err := s.findCollections(ctx)
	// A snapshot could be older than the last commit through another router.
	newest := options.Collection().SetReadConcern(readconcern.Majority())
	c.old = [2]*mongo.Collection{s.rows.Clone(newest), s.events.Clone(newest)}
	c.sharded = s.sharded.Clone(newest)
	return err
}

func isStepRepeatable(err error) bool {
	if errors.Is(err, errShardingUnfinished) { // another process has begun
		return true
	}
	_, isUnknown := errors.AsType[*unknownCommit](err) // the stored progress tells
	isRace := hasCode(err, codeLockBusy, codeConflictingOperation, codeIndexBuildRunning)
	return !isOurs(err) && (isUnknown || isRace || repeatable(err))
}

// step does what follows the stored progress.
func (c *sharder) step(ctx context.Context, report func(copied, total int64)) (isDone bool, err error) {
	found, err := c.store.readLayout(ctx)
	if err != nil {
		return false, err
	}
	if found == nil {
		err := c.begin(ctx)
		if begun, _ := c.store.readLayout(ctx); begun != nil { // if another process was faster, its work may have failed a check
			return false, nil
		}
		return false, err
	}
	if _, err := c.store.schemaVersion(ctx); err != nil { // a later release may have begun the conversion
		return false, err
	}
	if err := c.findCollections(ctx); err != nil {
		return false, err
	}
	progress := found.Progress
	if report != nil && progress.Stage > freezing && progress.Stage < shardingDone {
		report(progress.Copied, progress.Total)
	}
	switch progress.Stage {
	case freezing:
		err = c.freeze(ctx, progress)
	case copyingRows, copyingEvents:
		err = c.copyPage(ctx, progress)
	case counting:
		err = c.count(ctx, progress)
	case comparing:
		err = c.comparePage(ctx, progress)
	case emptying: // from here on, there is no way back
		return false, c.empty(ctx, progress)
	case undoing:
		return false, c.awaitUndo(ctx, progress)
	default: // an earlier release may have converted the store
		if _, err := c.migrate(ctx); err != nil {
			return false, err
		}
		return c.spreadRestored(ctx, progress)
	}
	if cause := permanentCause(ctx, err); cause != nil {
		return false, c.giveUp(ctx, progress, cause)
	}
	return false, err
}

// permanentCause returns why a step would fail again and again, or nil. It returns nil for an outage or a missing privilege, so that
// the next call keeps what was copied.
func permanentCause(ctx context.Context, err error) *store.UnusableError {
	_, isRace := errors.AsType[*racedError](err)
	if err == nil || isRace || ctx.Err() != nil || hasCode(err, codeUnauthorized, codeAuthenticationFailed) {
		return nil
	}
	if hasCode(err, codeOutOfDiskSpace) {
		return &store.UnusableError{Reason: "a shard has no space for the copies", Err: err}
	}
	cause, _ := errors.AsType[*store.UnusableError](wrap(ctx, err, 0))
	return cause
}

// migrate uses a store of its own, because that takes on the layout that it finds.
func (c *sharder) migrate(ctx context.Context) (isSharded bool, err error) {
	current := newStore(c.store.client, c.store.options)
	current.isRouted = c.store.isRouted
	if err := current.migrate(ctx); err != nil {
		return false, err
	}
	return current.isSharded(), c.findCollections(ctx)
}

// begin first does all that can fail for good, while the store can still be used.
func (c *sharder) begin(ctx context.Context) error {
	s := c.store
	if isSharded, err := c.migrate(ctx); err != nil || isSharded { // another process was faster
		return err
	}
	if err := c.checkPrivileges(ctx); err != nil {
		return err
	}
	if err := c.checkTargetEmpty(ctx); err != nil {
		return err
	}
	// A slow process can have frozen a collection after another one had undone the conversion. Then the store is closed anyway, and
	// only a conversion that has begun can be undone.
	isFrozen, err := c.isFrozen(ctx)
	if err != nil {
		return err
	}
	if !isFrozen {
		if err := c.checkDocuments(ctx); err != nil {
			return err
		}
	}
	if err := c.createTarget(ctx); err != nil {
		return err
	}
	if !isFrozen {
		if err := c.checkCommit(ctx); err != nil {
			return err
		}
	}
	_, err = s.schema.InsertOne(ctx, layout{
		Version:  version{Version: layoutID, OldestLibrary: layoutID, AppliedAt: s.systemTime().UnixMicro()},
		Progress: shardingProgress{Revision: rand.Int64N(1 << 62)}, //nolint:gosec // only differs from those of a conversion that was undone
	})
	if hasCode(err, codeDuplicateKey) {
		return nil
	}
	return err
}

// createTarget creates the sharded collection, or shards one that exists. A shard without a majority would keep these
// commands waiting for ever.
func (c *sharder) createTarget(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, spreadTimeout)
	defer cancel()
	err := createShardedIndexes(limited, c.sharded)
	if err == nil && c.store.isRouted {
		err = spread(limited, c.sharded)
	}
	if mongo.IsTimeout(err) && ctx.Err() == nil {
		return &store.UnavailableError{Reason: "the shards have not taken the new collection in time: " + needsMajority, Err: err}
	}
	return err
}

// refuseWrites is the validator of the old collections, which no document passes.
var refuseWrites = bson.D{{Key: "layout", Value: "converted to the sharded layout"}}

// freeze relies on the server, which changes a validator only after the transactions that are open.
func (c *sharder) freeze(ctx context.Context, progress shardingProgress) error {
	progress.Total = 0
	for _, collection := range c.old {
		err := c.store.modify(ctx, collection, bson.E{Key: "validator", Value: refuseWrites},
			bson.E{Key: "validationLevel", Value: "strict"}, bson.E{Key: "validationAction", Value: "error"})
		if err != nil {
			return err
		}
		n, err := collection.EstimatedDocumentCount(ctx)
		if err != nil {
			return err
		}
		progress.Total += n
	}
	return c.save(ctx, progress.nextStage(copyingRows))
}

// count compares the collections. Each old document that still exists was copied, so equal numbers mean equal documents.
func (c *sharder) count(ctx context.Context, progress shardingProgress) error {
	progress.Total = 0
	for _, collection := range c.old {
		n, err := collection.CountDocuments(ctx, bson.D{})
		if err != nil {
			return err
		}
		progress.Total += n
	}
	switch {
	case progress.Total < progress.Copied:
		return c.save(ctx, progress.nextStage(comparing))
	case progress.Total > progress.Copied:
		return &store.UnusableError{Reason: fmt.Sprintf("%d documents of %s and %s are not as this library writes them: their _id is no text, or they were added later",
			progress.Total-progress.Copied, c.old[0].Name(), c.old[1].Name())}
	}
	return c.save(ctx, progress.nextStage(emptying))
}

// empty does not drop the old collections. A process that still runs would create them again, and handle each message as a new one.
func (c *sharder) empty(ctx context.Context, progress shardingProgress) error {
	db := c.store.Database()
	for _, collection := range c.old {
		name := collection.Name() + "_empty"
		err := db.CreateCollection(ctx, name, options.CreateCollection().SetValidator(refuseWrites))
		if err != nil && !hasCode(err, codeNamespaceExists) {
			return err
		}
		err = replaceCollection(ctx, collection, name)
		if hasCode(err, codeNoCollectionToConvert) {
			return &racedError{err: err}
		}
		if err != nil {
			return err
		}
	}
	return c.save(ctx, progress.nextStage(shardingDone))
}

// replaceCollection drops a collection, and gives its name to another one.
func replaceCollection(ctx context.Context, collection *mongo.Collection, other string) error {
	db := collection.Database()
	return runOnAdmin(ctx, db.Client(), bson.D{
		{Key: "renameCollection", Value: db.Name() + "." + other},
		{Key: "to", Value: db.Name() + "." + collection.Name()},
		{Key: "dropTarget", Value: true},
	})
}

// layoutAt is the filter for the layout's document while its progress has this revision.
func layoutAt(revision int64) bson.M {
	return bson.M{"_id": int64(layoutID), "sharding.revision": revision}
}

// save returns a [*racedError] if the stored progress has another revision.
func (c *sharder) save(ctx context.Context, progress shardingProgress) error {
	unchanged := layoutAt(progress.Revision)
	progress.Revision++
	result, err := c.store.schema.UpdateOne(ctx, unchanged, bson.M{"$set": bson.M{"sharding": progress}})
	if err == nil && result.MatchedCount == 0 {
		return &racedError{err: errMismatch}
	}
	return err
}

// Each page of the conversion to the sharded layout commits together with the progress. So a process that has fallen behind
// another one writes nothing.

// copyPage copies the documents that follow the progress. They keep their _id and all their fields.
func (c *sharder) copyPage(ctx context.Context, progress shardingProgress) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	page, err := readPageAfter(ctx, c.old[progress.Stage-copyingRows], progress.After)
	if err != nil {
		return err
	}
	if len(page) == 0 {
		return c.save(ctx, progress.nextStage(progress.Stage+1))
	}
	copies, err := c.copiesOf(ctx, page)
	if err != nil {
		return err
	}
	progress.After = idOf(page[len(page)-1])
	progress.Copied += int64(len(copies))
	return c.commitPage(ctx, progress, func(ctx context.Context) error {
		_, err := c.sharded.InsertMany(ctx, copies, options.InsertMany().SetOrdered(false))
		return err
	})
}

func (c *sharder) copiesOf(ctx context.Context, page []bson.Raw) ([]bson.D, error) {
	tables := map[string]*driver.Table{}
	for _, t := range engine.Tables() {
		tables[t.Name] = t
	}
	rows := make([]fragment, len(page))
	for i, document := range page {
		name, _, _ := strings.Cut(idOf(document), "\x00")
		if tables[name] == nil {
			return nil, unknownDocument(document)
		}
		row, err := fragmentOf(tables[name], document)
		if err != nil {
			return nil, fmt.Errorf("document %q: %w", idOf(document), err)
		}
		rows[i] = row
	}
	if err := c.directory.resolve(ctx, rows); err != nil {
		return nil, err
	}
	copies := make([]bson.D, len(page))
	for i, document := range page {
		elements, err := document.Elements()
		if err != nil {
			return nil, err
		}
		for _, e := range elements {
			copies[i] = append(copies[i], bson.E{Key: e.Key(), Value: e.Value()})
		}
		p := c.directory.place(rows[i])
		copies[i] = append(p.narrow(copies[i]), uniqueFlag(rows[i].table, p)...)
	}
	return copies, nil
}

// comparePage deletes the copies after the progress whose old documents are gone.
func (c *sharder) comparePage(ctx context.Context, progress shardingProgress) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	page, err := readPageAfter(ctx, c.sharded, progress.After)
	if err != nil {
		return err
	}
	if len(page) == 0 {
		return c.save(ctx, progress.nextStage(counting))
	}
	gone := map[string]bool{}
	for _, document := range page {
		gone[idOf(document)] = true
	}
	all := byIDs(gone)
	for _, collection := range c.old {
		var present []string
		if err := collection.Distinct(ctx, "_id", all).Decode(&present); err != nil {
			return err
		}
		for _, id := range present {
			delete(gone, id)
		}
	}
	progress.After = idOf(page[len(page)-1])
	progress.Copied -= int64(len(gone))
	return c.commitPage(ctx, progress, func(ctx context.Context) error {
		_, err := c.sharded.DeleteMany(ctx, byIDs(gone))
		return err
	})
}

func (c *sharder) commitPage(ctx context.Context, progress shardingProgress, write func(context.Context) error) error {
	return c.store.once(ctx, writingOptions(), nil, func(ctx context.Context) error {
		ctx, cancel := patient(ctx)
		defer cancel()
		if err := c.save(ctx, progress); err != nil {
			return err
		}
		return write(ctx)
	})
}

// readPageAfter returns the next documents in the order of their _id.
func readPageAfter(ctx context.Context, collection *mongo.Collection, after string) (page []bson.Raw, err error) {
	cursor, err := collection.Find(ctx, bson.M{"_id": bson.M{"$gt": after}}, options.Find().SetSort(idIndex).SetLimit(conversionPageRows))
	if err != nil {
		return nil, err
	}
	defer func() { _ = cursor.Close(ctx) }()
	for size := 0; size < conversionPageBytes && cursor.Next(ctx); size += len(cursor.Current) {
		page = append(page, slices.Clone(cursor.Current))
	}
	return page, cursor.Err()
}

func idOf(document bson.Raw) string { return document.Lookup("_id").StringValue() }

func byIDs(ids map[string]bool) bson.M {
	return bson.M{"_id": bson.M{"$in": slices.AppendSeq([]string{}, maps.Keys(ids))}}
}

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
