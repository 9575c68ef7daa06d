package mongo

import (
	"context"
	"slices"
	"strconv"

	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A read of several ranges has a query for each, because each has its own limit. This file sends them as the parts of one aggregation,
// so that a claim needs no more round trips with each job kind and tenant. That saves no processor time.
//
//   - Outside a transaction, $unionWith joins the parts. One command is one snapshot, so the read needs no transaction.
//   - In a transaction, the server refuses that stage. Each part is then a $lookup, which gathers its rows in one document of at most
//     16 MiB. An error would end the transaction, so each part gets a share of that size. One that exceeds it says so, and is read again
//     by itself.
//
// A part takes no hint. Its filter and its order are on one field, so the server has the index of that field as a plan.
//
// Some builds of the server refuse a pipeline of more than 200 stages. Each part takes one, and the beginning takes several.
const (
	mostUnited        = 190   // queries
	mostUnitedLookUps = 2_000 // in all of them, which bounds the size of the command

	mostGatheredBytes = 15 << 20
	mostGatheredRows  = 4_000
	rowsOfOpenRanges  = 512 // that a part gathers if it has ranges without a limit
)

// partField has the index of a row's part, in the result of a union.
const partField = "_part"

func doc(key string, value any) bson.D { return bson.D{{Key: key, Value: value}} }

// canUnite reports whether a query can be a part. One that is limited by bytes stops reading its cursor, and those with several
// ranges or with busy rows need a hint.
func (f *find) canUnite(reads []*driver.Read) bool {
	return f.order == 0 || len(f.spans) == 1 && len(f.busy) == 0 && reads[f.spans[0].read].MaxBytes == 0
}

// fitOneCommand reports whether all queries can be parts of one command, and whether that saves any.
func fitOneCommand(finds []*find, reads []*driver.Read) bool {
	lookUps := 0
	for _, f := range finds {
		lookUps += len(f.single) + len(f.spans)
		if !f.canUnite(reads) {
			return false
		}
	}
	return len(finds) > 1 && len(finds) <= mostUnited && lookUps <= mostUnitedLookUps
}

// findUnited carries out as many queries as it can with one command, and returns the others.
func (s *Store) findUnited(ctx context.Context, finds []*find, reads []*driver.Read, rows [][]found) (rest []*find, _ error) {
	var parts []*find
	for _, f := range finds {
		if f.canUnite(reads) {
			parts = append(parts, f)
		} else {
			rest = append(rest, f)
		}
	}
	switch {
	case !fitOneCommand(parts, reads):
		return finds, nil
	case mongo.SessionFromContext(ctx) == nil:
		return rest, s.findUnion(ctx, parts, reads, rows)
	case s.isRouted || s.isSharded(): // a router could run the aggregation on a further shard, which would join the commit
		return finds, nil
	}
	exceeded, err := s.findGathered(ctx, parts, reads, rows)
	return append(exceeded, rest...), err
}

// stagesOf returns the pipeline that finds what a query does.
func (s *Store) stagesOf(f *find, reads []*driver.Read) bson.A {
	stages := bson.A{doc("$match", s.filterOf(f, reads))}
	if f.order != 0 {
		stages = append(stages, doc("$sort", doc(f.field, f.order)), doc("$limit", f.limit))
	}
	if fields := s.fieldsOf(f, reads); fields != nil {
		stages = append(stages, doc("$project", fields))
	}
	return stages
}

// findUnion is for queries outside a transaction.
func (s *Store) findUnion(ctx context.Context, parts []*find, reads []*driver.Read, rows [][]found) error {
	pipelines := make([]bson.A, len(parts))
	for i, f := range parts {
		pipelines[i] = append(s.stagesOf(f, reads), doc("$set", doc(partField, i)))
	}
	cursor, err := parts[0].collection.Aggregate(ctx, unionOf(parts, pipelines), options.Aggregate().SetBatchSize(batchSize))
	if err != nil {
		return err
	}
	defer func() { _ = cursor.Close(context.WithoutCancel(ctx)) }()
	for cursor.Next(ctx) {
		if _, err := s.distribute(parts[numberIn(cursor.Current, partField)], cursor.Current, reads, rows); err != nil {
			return err
		}
	}
	return cursor.Err()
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

// findGathered is for queries in a transaction. It returns those whose rows did not fit.
func (s *Store) findGathered(ctx context.Context, parts []*find, reads []*driver.Read, rows [][]found) (exceeded []*find, _ error) {
	allRows := 0
	for _, f := range parts {
		allRows += f.mostRows()
	}
	if allRows > mostGatheredRows {
		return parts, nil
	}
	// An empty document stands for one that is too large.
	ifItFits := doc("$replaceWith", doc("$cond", bson.A{doc("$lte", bson.A{doc("$bsonSize", "$$ROOT"), mostGatheredBytes / (allRows + len(parts))}), "$$ROOT", bson.D{}}))
	pipeline := bson.A{doc("$documents", bson.A{bson.D{}})}
	for i, f := range parts {
		stages := s.stagesOf(f, reads)
		if f.order == 0 && len(f.spans) > 0 {
			stages = append(stages, doc("$limit", f.mostRows()+1))
		}
		pipeline = append(pipeline, doc("$lookup", bson.D{
			{Key: "from", Value: f.collection.Name()}, {Key: "pipeline", Value: append(stages, ifItFits)}, {Key: "as", Value: strconv.Itoa(i)},
		}))
	}
	ctx, cancel := patient(ctx)
	defer cancel()
	cursor, err := s.rows.Database().Aggregate(ctx, pipeline)
	if err != nil {
		return nil, err
	}
	defer func() { _ = cursor.Close(context.WithoutCancel(ctx)) }()
	if !cursor.Next(ctx) {
		return parts, cursor.Err()
	}
	for i, f := range parts {
		documents, err := gatheredIn(cursor.Current.Lookup(strconv.Itoa(i)))
		if err != nil {
			return nil, err
		}
		if len(documents) > f.mostRows() || slices.ContainsFunc(documents, isStandIn) {
			exceeded = append(exceeded, f)
			continue
		}
		for _, document := range documents {
			if _, err := s.distribute(f, document, reads, rows); err != nil {
				return nil, err
			}
		}
	}
	return exceeded, nil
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
