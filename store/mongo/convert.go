package mongo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// A store of release 72a88a7 is too large for one transaction, so its conversion has four stages:
//
//  1. begin stores the progress in the document of that release's last schema version.
//  2. freeze makes that release's writes fail.
//  3. copyPage writes some rows together with the progress, unless another process was faster.
//  4. finish deletes the old documents, and at last the one with the progress.
//
// Each can run again, and in several processes at once. So the conversion needs no lease.

const (
	firstFormatVersion = int64(2)
	conversionPause    = 250 * time.Millisecond // after another process was faster

	codeNoCollectionToConvert = 26    // NamespaceNotFound
	codeIndexAlreadyDropped   = 27    // IndexNotFound
	codeIndexBuildRunning     = 12587 // BackgroundOperationInProgressForNamespace
)

// A converter converts the collections of release 72a88a7.
type converter struct {
	store  *Store
	owners *mongo.Collection
	log    *mongo.Collection
	events *mongo.Collection // of both formats: the _id of an old document is binary, that of a new one a string
}

func (s *Store) newConverter() *converter {
	collection := func(name string) *mongo.Collection {
		return s.Database().Collection(s.options.Prefix+name, options.Collection().SetReadConcern(readconcern.Majority()))
	}
	return &converter{store: s, owners: collection("owners"), log: collection("log"), events: collection("events")}
}

// refuseFirstFormat returns a [*firstformat.UnconvertedError] if the collections are those of release
// 72a88a7, or their conversion is unfinished.
func (s *Store) refuseFirstFormat(ctx context.Context) error {
	_, found, err := s.newConverter().inspect(ctx)
	if err != nil || !found {
		return wrap(ctx, err, 0)
	}
	return &firstformat.UnconvertedError{Known: len(steps)}
}

// convertFirstFormat converts the collections of release 72a88a7, if the database has them. That takes
// longer with more documents, so only ctx limits it.
func (s *Store) convertFirstFormat(ctx context.Context) error {
	c := s.newConverter()
	for {
		progress, found, err := c.inspect(ctx)
		if err != nil || !found {
			return wrap(ctx, err, 0)
		}
		err = c.advance(ctx, progress)
		if err == nil {
			continue
		}
		_, isUnknown := errors.AsType[*unknownCommit](err) // the stored progress tells
		canRepeat := isUnknown || repeatable(err) || hasCode(err, codeIndexBuildRunning)
		if !canRepeat || !pause(ctx, conversionPause) {
			return wrap(ctx, fmt.Errorf("converting the collections of release 72a88a7: %w", err), 0)
		}
	}
}

// inspect reports whether there is something to convert. The progress is nil until that has begun.
func (c *converter) inspect(ctx context.Context) (progress *conversionProgress, found bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	progress, found, err = c.readProgress(ctx)
	if err != nil || !found || progress != nil {
		return progress, found, err
	}
	// A later release can have the same version, but not this index.
	indexes, err := c.owners.Indexes().ListSpecifications(ctx)
	if err != nil && !hasCode(err, codeNoCollectionToConvert, codeUnauthorized) {
		return nil, false, err
	}
	if slices.ContainsFunc(indexes, func(x mongo.IndexSpecification) bool { return x.Name == "pending" }) {
		return nil, true, nil
	}
	progress, _, err = c.readProgress(ctx) // another process may have begun since, and dropped the index
	return progress, progress != nil, err
}

func (c *converter) readProgress(ctx context.Context) (progress *conversionProgress, hasVersion bool, err error) {
	var document struct {
		Progress *conversionProgress `bson:"conversion"`
	}
	err = c.store.schema.FindOne(ctx, bson.M{"_id": firstFormatVersion}).Decode(&document)
	if errors.Is(err, mongo.ErrNoDocuments) {
		return nil, false, nil
	}
	return document.Progress, err == nil, err
}

// advance does what follows the progress.
func (c *converter) advance(ctx context.Context, progress *conversionProgress) error {
	switch {
	case progress == nil:
		return c.begin(ctx)
	case progress.Pass == passesDone:
		return c.finish(ctx)
	case progress.Revision > 0:
		return c.copyPage(ctx, *progress)
	}
	if err := c.freeze(ctx); err != nil {
		return err
	}
	return c.saveProgress(ctx, *progress)
}

// begin first tries what can fail for good, while the old release can still use the store.
func (c *converter) begin(ctx context.Context) error {
	if err := c.store.modify(ctx, c.owners); err != nil {
		return err
	}
	_, err := c.events.Indexes().CreateOne(ctx, mongo.IndexModel{ // a sharded collection can't have it
		Keys:    bson.M{indexField(0): 1},
		Options: options.Index().SetName(indexField(0)).SetSparse(true).SetUnique(true),
	})
	if err != nil {
		return err
	}
	_, err = c.log.Indexes().CreateOne(ctx, mongo.IndexModel{Keys: bson.M{"key": 1}, Options: options.Index().SetSparse(true)}) // for findHead
	if err != nil {
		return err
	}
	if err := c.checkPages(ctx); err != nil {
		return err
	}
	now, err := database{c.store}.Now(ctx)
	if err != nil {
		return err
	}
	// Release 1c69713 would take a half-converted store for a whole one.
	_, err = c.store.schema.UpdateOne(ctx,
		bson.M{"_id": firstFormatVersion, "conversion": bson.M{"$exists": false}},
		bson.M{"$set": bson.M{"oldest_library": int64(firstformat.LockoutVersion), "conversion": conversionProgress{Now: now.UnixMicro()}}})
	return err
}

// freeze makes the writes of the old release fail, and creates the new collections. Each of its
// transactions writes to owners or log, and the server changes a validator only after those that are open.
func (c *converter) freeze(ctx context.Context) error {
	converted := bson.M{"fence": "converted from release 72a88a7"}
	for _, collection := range []*mongo.Collection{c.owners, c.log} {
		err := c.store.modify(ctx, collection, bson.E{Key: "validator", Value: converted},
			bson.E{Key: "validationLevel", Value: "strict"}, bson.E{Key: "validationAction", Value: "error"})
		if err != nil {
			return err
		}
	}
	// A validator allows deletions. But to drop a namespace, the old release must decode its document,
	// which fails with a text in place of a number.
	if _, err := c.log.UpdateMany(ctx, bson.M{"kind": "namespace"}, bson.M{"$set": converted}); err != nil {
		return err
	}
	if err := dropFirstIndexes(ctx, c.events, "source", "type", "tags", "source_type", "stream_type", "stream_id"); err != nil {
		return err
	}
	return createRows(ctx, c.store)
}

// modify changes the options of a collection.
func (s *Store) modify(ctx context.Context, collection *mongo.Collection, changes ...bson.E) error {
	command := bson.D{{Key: "collMod", Value: collection.Name()}, {Key: "writeConcern", Value: bson.M{"w": "majority"}}}
	err := collection.Database().RunCommand(ctx, append(command, changes...)).Err()
	if hasCode(err, codeUnauthorized) {
		return &store.UnusableError{Reason: "run countersign migrate as a user with the roles readWrite and dbAdmin", Err: err}
	}
	return err
}

// finish deletes the old documents. Their collections stay: without the validators, a running process
// of the old release would create them again.
func (c *converter) finish(ctx context.Context) error {
	if err := dropFirstIndexes(ctx, c.owners, "pending"); err != nil {
		return err
	}
	if err := dropFirstIndexes(ctx, c.log, "of"); err != nil {
		return err
	}
	for collection, filter := range map[*mongo.Collection]bson.M{
		c.owners: {},
		c.log:    {"kind": bson.M{"$ne": "namespace"}},
		c.events: {"_id": bson.M{"$type": "binData"}},
	} {
		if _, err := collection.DeleteMany(ctx, filter); err != nil {
			return err
		}
	}
	// When the old release starts, it misses its version and creates its indexes. The first one fails if it exists under another name.
	_, err := c.log.Indexes().CreateOne(ctx, mongo.IndexModel{
		Keys:    bson.D{{Key: "of", Value: 1}, {Key: "name", Value: 1}},
		Options: options.Index().SetName("converted_from_release_72a88a7").SetSparse(true),
	})
	if err != nil {
		return err
	}
	if err := c.store.createSchema(ctx); err != nil { // no later release has used the store
		return err
	}
	_, err = c.store.schema.DeleteOne(ctx, bson.M{"_id": firstFormatVersion, "conversion.pass": passesDone})
	return err
}

func dropFirstIndexes(ctx context.Context, collection *mongo.Collection, names ...string) error {
	for _, name := range names {
		if err := collection.Indexes().DropOne(ctx, name); err != nil && !hasCode(err, codeIndexAlreadyDropped) {
			return err
		}
	}
	return nil
}
