package mongo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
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

// A page ends with the document that reaches one of these limits. So its transaction stays far below
// the server's limits for time and cache.
const (
	conversionPageRows  = 1_000
	conversionPageBytes = 4 << 20
)

// A conversionPass reads old documents in the order of their _id. The log takes two, because a range
// finds values of one type only.
type conversionPass int

const (
	passOwners   conversionPass = iota
	passLogHeads                // with a string as _id
	passLogRows                 // with a binary _id
	passEvents
	passesDone
)

// conversionProgress is the stored state of a conversion.
type conversionProgress struct {
	Revision int64          `bson:"revision"` // grows with each save; 0 until the old collections are frozen
	Now      int64          `bson:"now"`      // for records that had no time, in microseconds since 1970
	Pass     conversionPass `bson:"pass"`
	After    []byte         `bson:"after"` // the last _id of this pass that was copied

	// The documents of an owner follow each other, and can fill many pages.
	Owner    string `bson:"owner"`
	OwnerKey int64  `bson:"owner_key"` // counts the owners
}

// A conversionPage is the new documents for some old ones.
type conversionPage struct {
	converter *converter
	progress  conversionProgress // after this page
	tables    map[string]*driver.Table
	heads     map[string]bson.Raw // the results of findHead
	documents map[*mongo.Collection][]bson.D
	rows      int
}

// copyPage converts the page that follows the progress.
func (c *converter) copyPage(ctx context.Context, progress conversionProgress) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	page, err := c.readPage(ctx, progress)
	if err != nil {
		// A faster process may be deleting the old documents already.
		if stored, _, readErr := c.readProgress(ctx); readErr == nil && (stored == nil || stored.Revision != progress.Revision) {
			return &racedError{err: errMismatch}
		}
		return err
	}
	return c.store.once(ctx, TransactionOptions(), nil, func(ctx context.Context) error {
		ctx, cancel := patient(ctx)
		defer cancel()
		if err := c.saveProgress(ctx, page.progress); err != nil {
			return err
		}
		for collection, documents := range page.documents {
			if _, err := collection.InsertMany(ctx, documents); err != nil {
				return err
			}
		}
		return nil
	})
}

// saveProgress returns a [*racedError] if the stored progress has another revision.
func (c *converter) saveProgress(ctx context.Context, progress conversionProgress) error {
	unchanged := bson.M{"_id": firstFormatVersion, "conversion.revision": progress.Revision}
	progress.Revision++
	result, err := c.store.schema.UpdateOne(ctx, unchanged, bson.M{"$set": bson.M{"conversion": progress}})
	if err == nil && result.MatchedCount == 0 {
		return &racedError{err: errMismatch}
	}
	return err
}

func (c *converter) readPage(ctx context.Context, progress conversionProgress) (*conversionPage, error) {
	page := &conversionPage{
		converter: c,
		progress:  progress,
		tables:    map[string]*driver.Table{},
		heads:     map[string]bson.Raw{},
		documents: map[*mongo.Collection][]bson.D{},
	}
	for _, table := range engine.Tables() {
		page.tables[table.Name] = table
	}
	pass := [passesDone]struct {
		collection *mongo.Collection
		after      any
		add        func(context.Context, bson.Raw) error
	}{
		passOwners:   {c.owners, string(progress.After), page.addOwnerRecord},
		passLogHeads: {c.log, string(progress.After), page.addLogHead},
		passLogRows:  {c.log, bson.Binary{Data: progress.After}, page.addLogRow},
		passEvents:   {c.events, bson.Binary{Data: progress.After}, page.addEvent},
	}[progress.Pass]
	cursor, err := pass.collection.Find(ctx, bson.M{"_id": bson.M{"$gt": pass.after}},
		options.Find().SetSort(bson.M{"_id": 1}).SetLimit(conversionPageRows))
	if err != nil {
		return nil, err
	}
	defer func() { _ = cursor.Close(ctx) }()
	size := 0
	for page.rows < conversionPageRows && size < conversionPageBytes && cursor.Next(ctx) {
		old := slices.Clone(cursor.Current) // the rows share its memory
		if err := pass.add(ctx, old); err != nil {
			return nil, fmt.Errorf("document %v of %s: %w", old.Lookup("_id"), pass.collection.Name(), err)
		}
		size += len(old)
		page.progress.After = oldBytes(old, "_id")
	}
	if size == 0 {
		page.progress.Pass++
		page.progress.After = nil
	}
	return page, cursor.Err()
}

// checkPages converts each page without writing it, so that a damaged document is found before the store is closed. It also refuses a
// store that has a record in both formats. Release 1c69713 writes beside the old documents, without seeing them, once somebody has
// created the collection that it misses.
func (c *converter) checkPages(ctx context.Context) error {
	names, err := c.store.Database().ListCollectionNames(ctx, bson.M{"name": c.store.rows.Name()})
	if err != nil {
		return err
	}
	hasBothFormats := len(names) > 0
	if hasBothFormats {
		if err := createRows(ctx, c.store); err != nil {
			return err
		}
	}
	var progress conversionProgress
	for progress.Pass < passesDone {
		page, err := c.readPage(ctx, progress)
		if err == nil && hasBothFormats && progress.Pass < passEvents { // events can overlap only if their sequences do
			err = page.checkAbsent(ctx)
		}
		if err != nil {
			if stored, hasVersion, readErr := c.readProgress(ctx); readErr == nil && (stored != nil || !hasVersion) {
				return &racedError{err: errMismatch} // these are the rows of another process's conversion
			}
			return err
		}
		progress = page.progress
	}
	return nil
}

// checkAbsent returns an error if a row of the page exists, by its key or by its name.
func (p *conversionPage) checkAbsent(ctx context.Context) error {
	for collection, documents := range p.documents {
		for _, field := range []string{"_id", indexField(0)} {
			values := bson.A{}
			for _, document := range documents {
				if i := slices.IndexFunc(document, func(e bson.E) bool { return e.Key == field }); i >= 0 {
					values = append(values, document[i].Value)
				}
			}
			found, err := collection.FindOne(ctx, bson.M{field: bson.M{"$in": values}}).Raw()
			if errors.Is(err, mongo.ErrNoDocuments) {
				continue
			}
			if err != nil {
				return err
			}
			return &store.UnusableError{Reason: fmt.Sprintf("a later release has also written %q: "+
				"remove one of the two records, then run countersign migrate", oldBytes(found, field))}
		}
	}
	return nil
}

// The rows for the documents of release 72a88a7. internal/backend/firstformat/copy.sql has the same mapping
// for SQL, and the reasons for the values that are new.

var errNotFirstFormat = &store.UnusableError{Reason: "it is not as release 72a88a7 wrote it"}

// columnValues are values of a row, by the names of their columns.
type columnValues map[string]any

// add adds a row. Columns that are not given get the old document's field of the same name.
func (p *conversionPage) add(name string, old bson.Raw, given columnValues) error {
	table := p.tables[name]
	row := make([]any, len(table.Columns))
	for i, column := range table.Columns {
		value, ok := given[column.Name]
		if !ok {
			value = oldValue(old, column.Name)
		}
		isEmpty := value == nil || column.Type != driver.Integer && driver.BytesOf(value) == 0
		if column.Optional && isEmpty {
			continue
		}
		if !typed(column.Type, value) {
			return errNotFirstFormat
		}
		row[i] = value
	}
	collection := p.converter.store.collectionOf(table)
	p.documents[collection] = append(p.documents[collection], documentOf(table, row))
	p.rows++
	return nil
}

// addOwnerRecord converts a document whose _id has the owner, the kind of record and its id.
func (p *conversionPage) addOwnerRecord(_ context.Context, old bson.Raw) error {
	id := oldID(old)
	if id[0] != p.progress.Owner {
		p.progress.Owner = id[0]
		p.progress.OwnerKey++
	}
	given := columnValues{"owner_key": p.progress.OwnerKey, "committed_at": p.progress.Now}
	switch id[1] {
	case "head":
		modes := map[durable.Mode]any{durable.EventHistory: int64(1), durable.Snapshot: int64(2)}
		given["owner_id"] = id[0]
		given["mode"] = modes[durable.Mode(oldBytes(old, "mode"))]
		given["listed"] = int64(0)
		if oldInteger(old, "position") > 0 {
			given["moved"] = int64(1)
		}
		return p.add("owners", old, given)
	case "event":
		return p.add("history", old, given)
	case "snapshot":
		return p.add("snapshots", old, given)
	case "inbox":
		given["inbox_id"] = id[2]
		return p.add("inbox", old, given)
	case "receipt":
		given["receipt_id"] = id[2]
		return p.add("receipts", old, given)
	case "effect":
		given["effect_id"] = id[2]
		given["kind"] = ""
		if oldValue(old, "receipt_id") != nil {
			return p.add("outbox", old, given)
		}
		given["phase"] = int64(1)
		return p.add("outbox", old, given)
	}
	return errNotFirstFormat
}

// addLogHead converts a document whose _id has its kind, the event store and further names.
func (p *conversionPage) addLogHead(ctx context.Context, old bson.Raw) error {
	id := oldID(old)
	switch string(oldBytes(old, "kind")) {
	case "definitions":
		return p.add("event_stores", old, columnValues{"event_store": id[1], "changed_at": p.progress.Now})
	case "definition":
		head, err := p.findHead(ctx, "_id", "definitions\x00"+id[1])
		if err != nil {
			return err
		}
		changed := oldValue(head, "revision")
		if id[2] == eventlog.ConstraintDefinition {
			changed = oldValue(head, "constraints")
		}
		return p.add("definitions", old, columnValues{"event_store": id[1], "kind": id[2], "first_revision": int64(1), "changed_revision": changed})
	case "sequence":
		if oldInteger(old, "next") == 0 {
			return nil
		}
		return p.add("sequences", old, columnValues{
			"sequence_key": convertedKey(old), "event_store": id[1], "namespace": id[2],
			"indexed": oldInteger(old, "indexed"), "building": oldInteger(old, "building"), "through": oldInteger(old, "through"),
		})
	case "observer":
		return p.add("observers", old, columnValues{
			"observer_key": convertedKey(old), "event_store": id[1], "namespace": id[2], "sequence": id[3], "incarnation": int64(0),
		})
	case "clock", "namespace", "records", "leftover": // the old release's locks and notes
		return nil
	}
	return errNotFirstFormat
}

// addLogRow converts a document that belongs to a sequence, an observer or a namespace.
func (p *conversionPage) addLogRow(ctx context.Context, old bson.Raw) error {
	kind := string(oldBytes(old, "kind"))
	if kind == "holder" { // a claim's second document
		return nil
	}
	head, err := p.findHead(ctx, "key", oldValue(old, "of"))
	if err != nil || head == nil {
		return err
	}
	name := oldValue(old, "name")
	switch kind {
	case "claim":
		return p.add("claims", old, columnValues{
			"sequence_key": convertedKey(head), "index_key": oldValue(old, "index"), "source": name, "value_key": oldValue(old, "value"),
		})
	case "partition":
		return p.add("observer_partitions", old, columnValues{"observer_key": convertedKey(head), "source": name, "next": oldValue(old, "from")})
	case "effect_receipt":
		id := oldID(head)
		return p.add("effect_receipts", old, columnValues{
			"event_store": id[1], "namespace": id[2], "occurrence": name, "first": oldInteger(old, "first"), "last": oldInteger(old, "last"),
		})
	}
	return errNotFirstFormat
}

func (p *conversionPage) addEvent(ctx context.Context, old bson.Raw) error {
	head, err := p.findHead(ctx, "key", oldValue(old, "sequence"))
	if err != nil || head == nil {
		return err
	}
	var event struct {
		Tags [][]byte `bson:"tags"`
	}
	if err := bson.Unmarshal(old, &event); err != nil {
		return errNotFirstFormat
	}
	key := convertedKey(head)
	for _, tag := range event.Tags {
		if err := p.add("event_tags", old, columnValues{"sequence_key": key, "tag": tag}); err != nil {
			return err
		}
	}
	return p.add("events", old, columnValues{"sequence_key": key, "tags": bytes.Join(event.Tags, []byte{0})})
}

// findHead returns the document of the log that others belong to. It is nil if their namespace was
// dropped, and the old release was interrupted before it had deleted them.
func (p *conversionPage) findHead(ctx context.Context, field string, value any) (bson.Raw, error) {
	if value == nil {
		return nil, errNotFirstFormat
	}
	cacheKey := fmt.Sprintf("%s %s", field, value)
	if head, ok := p.heads[cacheKey]; ok {
		return head, nil
	}
	head, err := p.converter.log.FindOne(ctx, bson.M{field: value, "kind": bson.M{"$ne": "leftover"}}).Raw()
	if err != nil && !errors.Is(err, mongo.ErrNoDocuments) {
		return nil, err
	}
	p.heads[cacheKey] = head
	return head, nil
}

// convertedKey makes a positive integer of a head's random key.
func convertedKey(head bson.Raw) int64 {
	sum := sha256.Sum256(oldBytes(head, "key"))
	return max(1, int64(binary.BigEndian.Uint64(sum[:])>>1))
}

// oldID returns the first parts of an _id.
func oldID(old bson.Raw) (parts [4]string) {
	copy(parts[:], strings.Split(string(oldBytes(old, "_id")), "\x00"))
	return parts
}

// oldValue returns a field as a value of a row, or nil if it is missing.
func oldValue(old bson.Raw, field string) any {
	value := old.Lookup(field)
	switch value.Type {
	case bson.TypeInt32, bson.TypeInt64:
		return value.AsInt64()
	case bson.TypeString:
		return value.StringValue()
	case bson.TypeBinary:
		_, data := value.Binary()
		return data
	case bson.TypeBoolean:
		if value.Boolean() {
			return int64(1)
		}
		return int64(0)
	}
	return nil
}

// oldInteger returns 0 for a missing field.
func oldInteger(old bson.Raw, field string) int64 {
	n, _ := oldValue(old, field).(int64)
	return n
}

// oldBytes returns a string or a binary field.
func oldBytes(old bson.Raw, field string) []byte {
	switch value := oldValue(old, field).(type) {
	case string:
		return []byte(value)
	case []byte:
		return value
	}
	return nil
}
