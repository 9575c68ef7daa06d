package mongo

import (
	"context"
	"fmt"
	"regexp"

	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// mergeStrays gives the store what an old process has written while the collection of this name had moved, and had no
// fence yet. Such a write creates the collection again, which [Store.fence] then sets aside as a stray.
//
// That process has seen an empty collection. A request writes the rows that it depends on, so it was right unless the
// store has one of its documents already. Then no merge is right, and the migration fails until an operator decides.
func (s *Store) mergeStrays(ctx context.Context, name string) error {
	db := s.Database()
	strays, err := db.ListCollectionNames(ctx, bson.M{"name": bson.M{"$regex": "^" + regexp.QuoteMeta(name+strayInfix)}})
	if err != nil {
		return err
	}
	for _, stray := range strays {
		err := s.repeat(ctx, func() error {
			err := s.once(ctx, writingOptions(), nil, func(ctx context.Context) error {
				return s.moveDocuments(ctx, stray, name+movedSuffix)
			})
			if hasCode(err, codeDuplicateKey) {
				return &store.UnusableError{Err: err, Reason: fmt.Sprintf("a process of release 0.13 or older has written "+
					"to the collection %q during the migration, and the store contradicts it: "+
					`see "The fence" in the documentation of package store/mongo`, stray)}
			}
			return err
		})
		if err == nil {
			err = db.Collection(stray).Drop(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// moveDocuments needs a transaction. It deletes first, so that it conflicts with another process that does the same.
func (s *Store) moveDocuments(ctx context.Context, from, to string) error {
	db := s.Database()
	cursor, err := db.Collection(from).Find(ctx, bson.D{})
	if err != nil {
		return err
	}
	var documents []bson.Raw
	if err := cursor.All(ctx, &documents); err != nil || len(documents) == 0 {
		return err
	}
	if _, err := db.Collection(from).DeleteMany(ctx, bson.D{}); err != nil {
		return err
	}
	_, err = db.Collection(to).InsertMany(ctx, documents)
	return err
}
