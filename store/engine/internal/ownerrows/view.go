package ownerrows

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// headByID has the columns of [schema.OwnerRow.Head], except the id. On Postgres, every row of a statement is as wide
// as its widest read, so each column of an owner is also paid for each of its events.
var headByID = table.With(schema.OwnerByID, table.Show("owner_key mode position fence closed pruned_through"))

// A Belonging returns the reads of what belongs to an owner. It is called again if the key or the mode was outdated.
type Belonging func(key int64, mode durable.Mode) []*driver.Read

// View reads an owner's row, and in the same state of the database what belongs to its key. It caches the row, so that
// the commit of a command needs no read of its own, even if another process has changed the owner before.
func View(ctx context.Context, db driver.Reader, rows *txn.RowCache, owner string, belonging Belonging) (durable.Head, error) {
	return view(ctx, db, rows, schema.OwnerByID, owner, belonging)
}

// Peek is [View] for a read that no commit follows. If the owner's key is cached, it reads only the owner's head.
func Peek(ctx context.Context, db driver.Reader, rows *txn.RowCache, owner string, belonging Belonging) (durable.Head, error) {
	return view(ctx, db, rows, headByID, owner, belonging)
}

// view uses query only for a first try with a cached key. The others read the whole row, and cache it.
func view(
	ctx context.Context, db driver.Reader, rows *txn.RowCache, query *table.Query[schema.OwnerRow], owner string,
	belonging Belonging,
) (durable.Head, error) {
	assumed, cached := txn.RecallOwner(rows, owner)
	for ; ; query = schema.OwnerByID {
		_, isKnown := cached.Key()
		var others []*driver.Read
		if isKnown {
			head, _ := assumed.Head() // an unknown mode is reported when the read has confirmed it
			others = belonging(assumed.Key, head.Mode)
		} else {
			query = schema.OwnerByID
		}
		root := table.Find(query, schema.OwnerRow{ID: owner})
		if err := db.Read(ctx, slices.Concat([]*driver.Read{&root.Read}, others)...); err != nil {
			return durable.Head{}, err
		}
		if root.Found.Len() == 0 {
			return durable.Head{}, &durable.UnknownOwnerError{Owner: owner}
		}
		found := root.Row(0)
		found.ID = owner
		if query == schema.OwnerByID {
			cached = cached.Refresh(root.Found.Row(0))
		}
		if isKnown && found.Key == assumed.Key && found.Mode == assumed.Mode {
			if found.Closed == schema.OwnerErased {
				hideErased(others)
			}
			return found.Head()
		}
		assumed = found
	}
}

// hideErased removes what reads have found of an erased owner, whose erasure may be unfinished.
func hideErased(reads []*driver.Read) {
	for _, r := range reads {
		if r.Table != &schema.ClosingTable.Table {
			r.Found.Values = nil
		}
	}
}
