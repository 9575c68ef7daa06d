package mongo

import (
	"context"
	"math"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// The server knows only the sizes of collections, and many tables share one. So each table gets the part of its collection that it has
// of a random sample.

var _ driver.Sizer = database{}

const (
	sampledDocuments = 500

	// The server takes a sample without a scan only if that is less than 5% of the collection. A smaller collection is read whole in
	// any case, so its numbers may as well be exact.
	mostReadWhole = 20 * sampledDocuments

	// The server's random cursor has met the same documents too often.
	codeSampleFailed = 28799
)

// collectionStats are those of all shards together.
type collectionStats struct {
	Documents int64 `bson:"documents"`
	Bytes     int64 `bson:"bytes"` // on disk, with the indexes
}

// A tableShare is what a sample has of one table.
type tableShare struct {
	Table     string `bson:"_id"`
	Documents int64  `bson:"documents"`
	Bytes     int64  `bson:"bytes"` // before compression
}

// Sizes implements [driver.Sizer].
func (d database) Sizes(ctx context.Context, tables []*driver.Table) ([]driver.Size, error) {
	if err := d.s.enter(ctx); err != nil {
		return nil, err
	}
	defer d.s.calls.Leave()
	measured := map[*mongo.Collection]func(table string) driver.Size{}
	sizes := make([]driver.Size, len(tables))
	for i, t := range tables {
		collection := d.s.collectionOf(t)
		if measured[collection] == nil {
			sizeOf, err := measureCollection(mongo.NewSessionContext(ctx, nil), collection) // the context may carry a session
			if err != nil {
				return nil, wrap(ctx, err, 0)
			}
			measured[collection] = sizeOf
		}
		sizes[i] = measured[collection](t.Name)
	}
	return sizes, nil
}

func unknownSize(string) driver.Size {
	return driver.Size{Rows: inspect.Unknown, Bytes: inspect.Unknown}
}

func measureCollection(ctx context.Context, collection *mongo.Collection) (sizeOf func(table string) driver.Size, _ error) {
	local := collection.Clone(options.Collection().SetReadConcern(readconcern.Local())) // $collStats takes no other
	stats, err := readCollectionStats(ctx, local)
	if hasCode(err, codeUnauthorized) {
		return unknownSize, nil
	}
	if err != nil {
		return nil, err
	}
	shares, isWhole, err := sampleTables(ctx, local, stats.Documents)
	if hasCode(err, codeSampleFailed) {
		return unknownSize, nil
	}
	if err != nil {
		return nil, err
	}
	var total tableShare
	byTable := map[string]tableShare{}
	for _, share := range shares {
		byTable[share.Table] = share
		total.Documents += share.Documents
		total.Bytes += share.Bytes
	}
	if isWhole {
		stats.Documents = total.Documents
	}
	return func(table string) driver.Size {
		share := byTable[table]
		return driver.Size{
			Rows:           partOf(stats.Documents, share.Documents, total.Documents),
			RowsEstimated:  !isWhole,
			Bytes:          partOf(stats.Bytes, share.Bytes, total.Bytes),
			BytesEstimated: true,
		}
	}, nil
}

// partOf returns as much of whole as part is of total.
func partOf(whole, part, total int64) int64 {
	if total == 0 {
		return 0
	}
	return int64(math.Round(float64(whole) * float64(part) / float64(total)))
}

func readCollectionStats(ctx context.Context, collection *mongo.Collection) (collectionStats, error) {
	found, err := aggregate[collectionStats](ctx, collection,
		bson.M{"$collStats": bson.M{"storageStats": bson.M{}}},
		bson.M{"$group": bson.M{
			"_id":       nil,
			"documents": bson.M{"$sum": bson.M{"$toLong": "$storageStats.count"}},
			"bytes":     bson.M{"$sum": bson.M{"$toLong": bson.M{"$add": bson.A{"$storageStats.storageSize", "$storageStats.totalIndexSize"}}}},
		}})
	if err != nil || len(found) == 0 {
		return collectionStats{}, err
	}
	return found[0], nil
}

// sampleTables groups some documents by table. isWhole says that these were all.
func sampleTables(ctx context.Context, collection *mongo.Collection, documents int64) (shares []tableShare, isWhole bool, _ error) {
	choose := bson.M{"$sample": bson.M{"size": sampledDocuments}}
	if documents <= mostReadWhole {
		choose = bson.M{"$limit": mostReadWhole + 1} // the server's count can be wrong after a crash
	}
	shares, err := aggregate[tableShare](ctx, collection, choose, bson.M{"$group": bson.M{
		"_id":       bson.M{"$first": bson.M{"$split": bson.A{bson.M{"$toString": "$_id"}, "\x00"}}}, // see placeOf
		"documents": bson.M{"$sum": 1},
		"bytes":     bson.M{"$sum": bson.M{"$bsonSize": "$$ROOT"}},
	}})
	var read int64
	for _, share := range shares {
		read += share.Documents
	}
	return shares, documents <= mostReadWhole && read <= mostReadWhole, err
}

func aggregate[T any](ctx context.Context, collection *mongo.Collection, stages ...bson.M) ([]T, error) {
	cursor, err := collection.Aggregate(ctx, stages)
	if err != nil {
		return nil, err
	}
	var found []T
	err = cursor.All(ctx, &found)
	return found, err
}
