package mongo

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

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
