package mongo

import (
	"bytes"
	"context"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
)

// spreadRestored shards the collection of a converted store again, because mongorestore creates it unsharded. It leaves
// a sharded collection where it is, since an operator may have chosen that placement. The stored flag tells such a
// collection from one whose spreading was interrupted.
func (c *sharder) spreadRestored(ctx context.Context, progress shardingProgress) (isDone bool, err error) {
	if !c.store.isRouted {
		return true, nil
	}
	if progress.IsSpreading {
		if err := c.createTarget(ctx); err != nil {
			return false, err
		}
		progress.IsSpreading = false
		return false, c.save(ctx, progress)
	}
	if isSharded, err := hasShardKey(ctx, c.sharded); err != nil || isSharded {
		return isSharded, err
	}
	if _, err := listShards(ctx, c.store.client); err != nil { // a user without a role for the cluster sets no flag
		return false, err
	}
	progress.IsSpreading = true
	return false, c.save(ctx, progress)
}

// hasShardKey reports whether MongoDB has sharded a collection. It asks for the plan of a query, which needs only the
// privilege to read that collection, unlike collStats or the config database. Only the plan for a sharded collection
// has the stage that filters out orphaned documents.
func hasShardKey(ctx context.Context, collection *mongo.Collection) (bool, error) {
	explain := bson.D{{Key: "explain", Value: doc("find", collection.Name())}, {Key: "verbosity", Value: "queryPlanner"}}
	plan, err := collection.Database().RunCommand(ctx, explain).Raw()
	return bytes.Contains(plan, []byte("SHARDING_FILTER")), err
}

// spread shards a collection, and gives each shard an equal range of the partitions. The balancer would move nothing
// until one shard had hundreds of megabytes more than another. From here on the placement is MongoDB's.
func spread(ctx context.Context, collection *mongo.Collection) error {
	client := collection.Database().Client()
	namespace := collection.Database().Name() + "." + collection.Name()
	err := runOnAdmin(ctx, client, bson.D{{Key: "shardCollection", Value: namespace}, {Key: "key", Value: shardKeyIndex}})
	if err != nil {
		return err
	}
	shards, err := listShards(ctx, client)
	if err != nil {
		return err
	}
	splits, err := listSplits(ctx, client, namespace)
	if err != nil {
		return err
	}
	for i, shard := range shards {
		from, end := firstPartition(i, len(shards)), firstPartition(i+1, len(shards))
		// A move takes a part of one chunk. An earlier call with another number of shards has left chunks with other bounds.
		for _, split := range append(slices.Clone(splits), end) {
			if split <= from || split > end {
				continue
			}
			err := runOnAdmin(ctx, client, bson.D{
				{Key: "moveRange", Value: namespace},
				{Key: "toShard", Value: shard},
				{Key: "min", Value: boundAt(from)},
				{Key: "max", Value: boundAt(split)},
			})
			// A range that is too big is in a restored collection with so much data that the balancer spreads it.
			if err != nil && !hasCode(err, codeChunkTooBig) {
				return err
			}
			from = split
		}
	}
	return nil
}

// boundAt returns the bound of a chunk. The first and the last chunk are open.
func boundAt(p partition) bson.M {
	switch p {
	case 0:
		return bson.M{partitionField: bson.MinKey{}}
	case partitionCount:
		return bson.M{partitionField: bson.MaxKey{}}
	}
	return bson.M{partitionField: int32(p)}
}

// listSplits returns the sorted partitions at which the chunks of a collection meet. For a role that may not read them, it returns none.
func listSplits(ctx context.Context, client *mongo.Client, namespace string) (splits []partition, err error) {
	config := client.Database("config", options.Database().SetReadPreference(readpref.Primary()))
	collection, err := config.Collection("collections").FindOne(ctx, bson.M{"_id": namespace}).Raw()
	if err == nil {
		chunks := bson.M{"uuid": collection.Lookup("uuid"), "min." + partitionField: bson.M{"$type": "int"}}
		err = config.Collection("chunks").Distinct(ctx, "min."+partitionField, chunks).Decode(&splits)
	}
	if hasCode(err, codeUnauthorized) {
		return nil, nil
	}
	slices.Sort(splits)
	return splits, err
}

// firstPartition returns where spread lets the range of one of so many shards begin.
func firstPartition(shard, shards int) partition {
	return partition(shard * partitionCount / shards) //nolint:gosec // less than partitionCount
}

// listShards returns the sorted names of the shards that take new chunks.
func listShards(ctx context.Context, client *mongo.Client) (names []string, err error) {
	var reply struct {
		Shards []struct {
			Name       string `bson:"_id"`
			IsDraining bool   `bson:"draining"`
		} `bson:"shards"`
	}
	if err := client.Database("admin").RunCommand(ctx, bson.D{{Key: "listShards", Value: 1}}).Decode(&reply); err != nil {
		return nil, err
	}
	for _, shard := range reply.Shards {
		if !shard.IsDraining {
			names = append(names, shard.Name)
		}
	}
	slices.Sort(names)
	return names, nil
}

func runOnAdmin(ctx context.Context, client *mongo.Client, command bson.D) error {
	return client.Database("admin").RunCommand(ctx, command).Err()
}
