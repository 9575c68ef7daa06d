package mongo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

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
