package mongo

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// This file sends the command bulkWrite. The client's BulkWrite does the same, but it sets up an encoder or a decoder for each
// filter, document and result, which takes a fifth of the processor time that a message costs this process.

// The server's limits for one command. That of its bytes leaves room for the fields of the session.
const (
	maxCommandBytes      = 15 << 20
	maxCommandOperations = 100_000
)

// counts are the numbers of documents that the server reports.
type counts struct {
	inserted int64
	matched  int64 // by an update, or inserted by it
	deleted  int64
}

// run carries operations out in their order, in as many commands as their size needs, and stops at the first that fails.
func (b *bulk) run(ctx context.Context, operations []operation) error {
	if len(operations) <= maxCommandOperations {
		command, err := bson.Marshal(b.command(operations))
		if err != nil {
			return err
		}
		if len(command) <= maxCommandBytes || len(operations) == 1 {
			reply, err := b.store.admin.RunCommand(ctx, bson.Raw(command)).Raw()
			if err != nil {
				return err
			}
			return b.readReply(reply, operations)
		}
	}
	half := len(operations) / 2
	if err := b.run(ctx, operations[:half]); err != nil {
		return err
	}
	return b.run(ctx, operations[half:])
}

func (b *bulk) command(operations []operation) bson.D {
	var collections []*mongo.Collection
	var namespaces bson.A
	encoded := make(bson.A, len(operations))
	hasProbes := false
	for i, o := range operations {
		collection := b.store.collectionOf(o.table)
		if !slices.Contains(collections, collection) {
			collections = append(collections, collection)
			namespaces = append(namespaces, bson.D{{Key: "ns", Value: collection.Database().Name() + "." + collection.Name()}})
		}
		encoded[i] = append(bson.D{{Key: o.verb, Value: slices.Index(collections, collection)}}, o.fields...)
		hasProbes = hasProbes || o.probe != nil
	}
	command := bson.D{
		{Key: "bulkWrite", Value: 1},
		{Key: "ordered", Value: true},
		{Key: "errorsOnly", Value: !hasProbes},
		{Key: "ops", Value: encoded},
		{Key: "nsInfo", Value: namespaces},
	}
	if b.waitsForMajority {
		command = append(command, bson.E{Key: "writeConcern", Value: doc("w", "majority")})
	}
	return command
}

// errUnreadableReply says that a reply lacks something that the protocol demands.
var errUnreadableReply = errors.New("mongo: the server's reply can't be read")

// readReply adds the counts of a reply to those of the bulk, and gives the probes their results. It returns the error of the
// operation that has failed. The first batch has all results, because a command with probes is short, and others stop at an error.
func (b *bulk) readReply(reply bson.Raw, operations []operation) error {
	batch, ok := reply.Lookup("cursor", "firstBatch").ArrayOK()
	if !ok {
		return errUnreadableReply
	}
	results, err := batch.Values()
	if err != nil {
		return errUnreadableReply
	}
	for _, value := range results {
		result, ok := value.DocumentOK()
		i := int(numberIn(result, "idx"))
		if !ok || i < 0 || i >= len(operations) {
			return errUnreadableReply
		}
		if numberIn(result, "ok") == 0 {
			return operations[i].failure(i, result)
		}
		if asked := operations[i].probe; asked != nil {
			matched := numberIn(result, "n")
			asked.isAbsent = matched == 0
			b.wanted.matched += matched
		}
	}
	if numberIn(reply, "nErrors") > 0 {
		return errUnreadableReply
	}
	b.reported.inserted += numberIn(reply, "nInserted")
	b.reported.matched += numberIn(reply, "nMatched") + numberIn(reply, "nUpserted")
	b.reported.deleted += numberIn(reply, "nDeleted")
	return nil
}

// numberIn returns 0 if the document has no such number.
func numberIn(document bson.Raw, field string) int64 {
	n, _ := document.Lookup(field).AsInt64OK()
	return n
}

// failure returns the error of an operation, which is at an index of its command. The server's error has the type that the
// client's BulkWrite gives it.
func (o operation) failure(index int, result bson.Raw) error {
	failed := mongo.WriteError{Index: index, Code: int(numberIn(result, "code")), Raw: result}
	failed.Message, _ = result.Lookup("errmsg").StringValueOK()
	failed.Details, _ = result.Lookup("errInfo").DocumentOK()
	err := mongo.ClientBulkWriteException{WriteErrors: map[int]mongo.WriteError{index: failed}}
	switch {
	case failed.Code == codeImmutableField && o.isForbidden:
		return &racedError{err: errMismatch}
	case failed.Code == codeDuplicateKey && o.table != nil:
		return &racedError{err: &driver.ExistsError{Table: o.table.Name, Err: err}}
	}
	return err
}
