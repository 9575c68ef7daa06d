package mongo

import (
	"context"
	"math"
	"slices"
	"strconv"

	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A read of several ranges has a query for each, because each has its own limit. This file sends them as the parts of one aggregation,
// which saves round trips. It saves no CPU time, because the server plans each part by itself: for that, see ranges.go.
//
//   - Outside a transaction, $unionWith joins the parts.
//   - In a transaction, the server refuses that stage. Each part is then a $lookup, which gathers its rows in one document of at most
//     16 MiB. An error would end the transaction, so each part gets a share of that size. One that exceeds it says so, and is read again
//     by itself.
//
// A part takes no hint. Its filter and its order are on one field, so the server has the index of that field as a plan.
//
// Atlas's free and Flex clusters refuse a pipeline of more than 50 stages. Each part takes one, and the beginning
// takes up to four more.
const (
	mostUnited        = 45    // queries
	mostUnitedLookUps = 2_000 // in all of them, which bounds the size of the command

	mostGatheredBytes = 15 << 20
	mostGatheredRows  = 4_000
	rowsOfOpenRanges  = 512 // that a part gathers if it has ranges without a limit
)

// partField has the index of a row's part, in the result of a union. The rows of the first part lack it.
const partField = "_part"

func doc(key string, value any) bson.D { return bson.D{{Key: key, Value: value}} }

func (s *Store) hasShards() bool { return s.isRouted || s.isSharded() }

// canUnite reports whether a query can be a part.
func (s *Store) canUnite(f *find, reads []*driver.Read, inTransaction bool) bool {
	hasShards := s.hasShards()
	switch {
	case inTransaction && hasShards: // a router could run the aggregation on a further shard, which would join the commit
		return false
	case f.order == 0:
		return true
	case f.limit == 0 || len(f.busy) > 0: // a part needs a limit of rows, and leaving out busy rows needs a hint
		return false
	case f.maxBytes(reads) > 0: // a $lookup can't stop at a size, and shards would send large pages to each other
		return !inTransaction && !hasShards
	}
	return len(f.spans) == 1 || !hasShards
}

// batchesOf divides queries into the batches that fit one command. The queries of a read with MaxBytes keep their
// order.
func (s *Store) batchesOf(finds []*find, reads []*driver.Read, inTransaction bool) (batches [][]*find) {
	var pages, others []*find
	for _, f := range finds {
		switch {
		case !s.canUnite(f, reads, inTransaction):
			batches = append(batches, []*find{f})
		case f.maxBytes(reads) > 0:
			pages = append(pages, f)
		default:
			others = append(others, f)
		}
	}
	// Pages come first, because they have the most rows, and the server need not add partField to the first part's.
	// Then comes the read with the most queries, because the first parts can share their projection.
	queriesOf := func(f *find) int {
		if f.order == 0 {
			return 1
		}
		return reads[f.spans[0].read].LookUps.Len()
	}
	slices.SortStableFunc(others, func(a, b *find) int { return queriesOf(b) - queriesOf(a) })
	for parts := slices.Concat(pages, others); len(parts) > 0; {
		n, lookUps := 0, 0
		for ; n < min(len(parts), mostUnited); n++ {
			if lookUps += len(parts[n].single) + len(parts[n].spans); n > 0 && lookUps > mostUnitedLookUps {
				break
			}
		}
		batches = append(batches, parts[:n])
		parts = parts[n:]
	}
	return batches
}

// A partResult has the rows that one part has found for each read. It is nil if the part must be read by itself.
type partResult [][]found

// findUnited sends a batch of several queries as one command, and returns a result for each query.
func (s *Store) findUnited(ctx context.Context, parts []*find, reads []*driver.Read) ([]partResult, error) {
	if len(parts) < 2 {
		return make([]partResult, len(parts)), nil
	}
	ctx, cancel := patient(ctx)
	defer cancel()
	if isInTransaction(ctx) {
		return s.findGathered(ctx, parts, reads)
	}
	return s.findUnion(ctx, parts, reads)
}

// stagesOf returns the pipeline that finds what a query does. fields is its projection, or nil.
func (s *Store) stagesOf(f *find, reads []*driver.Read, fields bson.D) bson.A {
	filter := s.filterOf(f, reads)
	if f.order != 0 && len(f.spans) > 1 && f.field != "_id" {
		// The server plans each range by itself if the filter is only an $or. A condition that every document meets
		// prevents that, and saves a quarter of the part's CPU time. On _id, it could allow a scan of the whole index.
		filter = append(filter, bson.E{Key: partField, Value: nil})
	}
	stages := bson.A{doc("$match", filter)}
	if f.order != 0 {
		stages = append(stages, doc("$sort", doc(f.field, f.order)), doc("$limit", f.limit))
	}
	if fields != nil {
		stages = append(stages, doc("$project", fields))
	}
	return stages
}

// findUnion is for queries outside a transaction. It stops reading when a read exceeds its MaxBytes. The server
// promises no order among the parts, so then only a part that exceeds that size by itself is known to be complete.
func (s *Store) findUnion(ctx context.Context, parts []*find, reads []*driver.Read) ([]partResult, error) {
	results := make([]partResult, len(parts))
	for i := range parts {
		results[i] = make(partResult, len(reads))
	}
	cursor, err := parts[0].collection.Aggregate(ctx, s.pipelineOf(parts, reads), options.Aggregate().SetBatchSize(batchSize))
	if err != nil {
		return nil, err
	}
	defer func() { _ = cursor.Close(context.WithoutCancel(ctx)) }()
	partSizes, readSizes := make([]int, len(parts)), make([]int, len(reads))
	for cursor.Next(ctx) {
		i := numberIn(cursor.Current, partField)
		size, err := s.distribute(parts[i], cursor.Current, reads, results[i])
		if err != nil {
			return nil, err
		}
		most := parts[i].maxBytes(reads)
		if most == 0 {
			continue
		}
		n := parts[i].spans[0].read
		partSizes[i] += size
		readSizes[n] += size
		if readSizes[n] > most {
			complete := make([]partResult, len(parts))
			if partSizes[i] > most {
				complete[i] = results[i]
			}
			return complete, nil
		}
	}
	return results, cursor.Err()
}

// pipelineOf returns the union of some parts. A projection is a third of a part's CPU time, so the first parts share
// one if they belong to one read. Shards don't, because they would send whole documents to each other.
func (s *Store) pipelineOf(parts []*find, reads []*driver.Read) bson.A {
	shared, sharers := s.fieldsOf(parts[0], reads), 0
	for _, f := range parts {
		if shared == nil || s.hasShards() || f.order == 0 || f.spans[0].read != parts[0].spans[0].read {
			break
		}
		sharers++
	}
	pipelines := make([]bson.A, len(parts))
	for i, f := range parts {
		var fields bson.D
		if i >= sharers || sharers == 1 {
			fields = s.fieldsOf(f, reads)
		}
		pipelines[i] = s.stagesOf(f, reads, fields)
		if i > 0 {
			pipelines[i] = append(pipelines[i], doc("$set", doc(partField, i)))
		}
	}
	union := unionOf(parts, pipelines)
	if sharers < 2 {
		return union
	}
	// The limit is never reached. It keeps the server from copying the projection into each part.
	projection := bson.A{doc("$limit", math.MaxInt32), doc("$project", append(shared, bson.E{Key: partField, Value: 1}))}
	return slices.Insert(union, len(union)-(len(parts)-sharers), projection...)
}

// unionOf joins the pipelines of some parts into one for the collection of the first.
func unionOf(parts []*find, pipelines []bson.A) bson.A {
	union := pipelines[0]
	for i := 1; i < len(parts); i++ {
		union = append(union, doc("$unionWith", bson.D{{Key: "coll", Value: parts[i].collection.Name()}, {Key: "pipeline", Value: pipelines[i]}}))
	}
	return union
}

// mostRows returns how many documents a part may gather.
func (f *find) mostRows() int {
	switch {
	case f.order != 0:
		return f.limit
	case len(f.spans) > 0:
		return len(f.single) + rowsOfOpenRanges
	}
	return len(f.single)
}

// findGathered is for queries in a transaction. Those whose rows did not fit get no result.
func (s *Store) findGathered(ctx context.Context, parts []*find, reads []*driver.Read) ([]partResult, error) {
	results := make([]partResult, len(parts))
	allRows := 0
	for _, f := range parts {
		allRows += f.mostRows()
	}
	if allRows > mostGatheredRows {
		return results, nil
	}
	// An empty document stands for one that is too large.
	ifItFits := doc("$replaceWith", doc("$cond", bson.A{doc("$lte", bson.A{doc("$bsonSize", "$$ROOT"), mostGatheredBytes / (allRows + len(parts))}), "$$ROOT", bson.D{}}))
	pipeline := bson.A{doc("$documents", bson.A{bson.D{}})}
	for i, f := range parts {
		stages := s.stagesOf(f, reads, s.fieldsOf(f, reads))
		if f.order == 0 && len(f.spans) > 0 {
			stages = append(stages, doc("$limit", f.mostRows()+1))
		}
		pipeline = append(pipeline, doc("$lookup", bson.D{
			{Key: "from", Value: f.collection.Name()}, {Key: "pipeline", Value: append(stages, ifItFits)}, {Key: "as", Value: strconv.Itoa(i)},
		}))
	}
	cursor, err := s.rows.Database().Aggregate(ctx, pipeline)
	if err != nil {
		return nil, err
	}
	defer func() { _ = cursor.Close(context.WithoutCancel(ctx)) }()
	if !cursor.Next(ctx) {
		return results, cursor.Err()
	}
	for i, f := range parts {
		documents, err := gatheredIn(cursor.Current.Lookup(strconv.Itoa(i)))
		if err != nil {
			return nil, err
		}
		if len(documents) > f.mostRows() || slices.ContainsFunc(documents, isStandIn) {
			continue
		}
		results[i] = make(partResult, len(reads))
		for _, document := range documents {
			if _, err := s.distribute(f, document, reads, results[i]); err != nil {
				return nil, err
			}
		}
	}
	return results, nil
}

func isStandIn(document bson.Raw) bool { return document.Lookup("_id").IsZero() }

// gatheredIn returns the documents in the array of a $lookup.
func gatheredIn(value bson.RawValue) (documents []bson.Raw, _ error) {
	array, isArray := value.ArrayOK()
	if !isArray {
		return nil, errUnreadableReply
	}
	elements, err := array.Values()
	for _, element := range elements {
		document, isDocument := element.DocumentOK()
		if !isDocument {
			return nil, errUnreadableReply
		}
		documents = append(documents, document)
	}
	return documents, err
}
