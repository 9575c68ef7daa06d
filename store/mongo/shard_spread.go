package mongo

import (
	"context"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// spread shards an empty collection, and gives each shard an equal range of the partitions. The balancer would move nothing until
// one shard had hundreds of megabytes more than another. From here on the placement is MongoDB's.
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
	bound := func(i int) bson.M {
		switch i {
		case 0:
			return bson.M{partitionField: bson.MinKey{}}
		case len(shards):
			return bson.M{partitionField: bson.MaxKey{}}
		}
		return bson.M{partitionField: int32(firstPartition(i, len(shards)))}
	}
	for i, shard := range shards {
		err := runOnAdmin(ctx, client, bson.D{
			{Key: "moveRange", Value: namespace},
			{Key: "toShard", Value: shard},
			{Key: "min", Value: bound(i)},
			{Key: "max", Value: bound(i + 1)},
		})
		if err != nil {
			return err
		}
	}
	return nil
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
