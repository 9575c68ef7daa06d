package mongo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// These checks run while the store can still be used. A router tells little about the members and settings of its shards, and nothing
// about what a custom role may do. So they try each kind of command that the conversion needs, where it changes no record.

const needsMajority = "each needs a majority of members that are up and not delayed"

// commitTries is how often the trial commit may fail before the cluster counts as unfit. One failure can be that of an election.
const commitTries = 3

// checkDocuments refuses a store with a document that the conversion could not place. It reads only the index of the _id.
func (c *sharder) checkDocuments(ctx context.Context) error {
	var names []string
	for _, t := range engine.Tables() {
		names = append(names, regexp.QuoteMeta(t.Name))
	}
	foreign := bson.M{"_id": bson.M{"$not": bson.Regex{Pattern: `^(` + strings.Join(names, "|") + `)\x00`}}}
	for _, collection := range c.old {
		found, err := collection.FindOne(ctx, foreign, options.FindOne().SetHint(idIndex).SetProjection(idIndex)).Raw()
		if err == nil {
			return unknownDocument(found)
		}
		if !errors.Is(err, mongo.ErrNoDocuments) {
			return err
		}
	}
	return nil
}

func unknownDocument(document bson.Raw) error {
	return &store.UnusableError{Reason: fmt.Sprintf("this release does not know the document %.200s: "+
		"delete it if it is yours, or convert with the newest release that has used the store", document.Lookup("_id"))}
}

// checkTargetEmpty refuses a sharded collection that has documents, although no conversion has begun. They would count as records.
func (c *sharder) checkTargetEmpty(ctx context.Context) error {
	err := c.sharded.FindOne(ctx, bson.D{}).Err()
	if errors.Is(err, mongo.ErrNoDocuments) {
		return nil
	}
	if err != nil {
		return err
	}
	return &store.UnusableError{Reason: fmt.Sprintf("the collection %q has documents, and the store does not have the sharded layout: "+
		"find out where they come from, and drop it", c.sharded.Name())}
}

// checkPrivileges tries the commands with which the old collections are frozen and replaced.
func (c *sharder) checkPrivileges(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	for _, collection := range c.old {
		if err := c.store.modify(ctx, collection); err != nil {
			return err
		}
		// The server checks the privileges before it looks for the collection, which can't exist.
		missing := collection.Name() + "_" + rand.Text()
		if err := replaceCollection(ctx, collection, missing); !hasCode(err, codeNoCollectionToConvert) {
			return err
		}
	}
	return nil
}

// checkCommit refuses a cluster that can't commit one transaction on all its shards. Each page of the conversion needs that, and so
// do some requests afterwards. It fails if a shard has an arbiter, or no majority of members that are up and not delayed.
func (c *sharder) checkCommit(ctx context.Context) error {
	shards := 1
	if c.store.isRouted {
		names, err := listShards(ctx, c.store.client)
		if err != nil {
			return err
		}
		shards = len(names)
	}
	var err error
	for range commitTries {
		err = c.store.once(ctx, writingOptions(), nil, func(ctx context.Context) error { return c.touchShards(ctx, shards) })
		if err == nil || hasCode(err, codeUnauthorized, codeShardHasArbiter) || !pause(ctx, conversionPause) {
			return err
		}
	}
	return &store.UnusableError{Reason: "the cluster does not commit a transaction on all shards: " + needsMajority, Err: err}
}

// touchShards writes a document to the range of each shard and beside the progress, and deletes it again. In a transaction, nobody
// sees these documents, and each shard takes part in the commit.
func (c *sharder) touchShards(ctx context.Context, shards int) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	touch := func(collection *mongo.Collection, p partition) error {
		trial := p.narrow(bson.D{{Key: "_id", Value: rand.Text()}})
		if _, err := collection.UpdateOne(ctx, trial, bson.M{"$set": bson.M{"trial": true}}, options.UpdateOne().SetUpsert(true)); err != nil {
			return err
		}
		_, err := collection.DeleteOne(ctx, trial)
		return err
	}
	if err := touch(c.store.schema, anywhere); err != nil {
		return err
	}
	for i := range shards {
		if err := touch(c.sharded, firstPartition(i, shards)); err != nil {
			return err
		}
	}
	return nil
}
