package mongo

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// Claims that wrote the row of their job kind in their transactions would run one after another. So they check and change that row
// after their commits, outside any transaction, where the server queues the writes and holds the row for no round trip.
//
// A claim that counts the leases under the lock of that row can't exceed the limit together with such a one. One of
// three things holds for it:
//
//   - Its snapshot is newer than the commit, so it counts these leases.
//   - It commits before the confirmation, which then checks the number that it has stored.
//   - It writes the row after the confirmation, and fails with a conflict.
//
// That is why the confirmation writes the row even if it adds nothing, and waits for a majority.

// A confirmation waits for a transaction that holds the row, and meanwhile the jobs of all its kinds wait too. A claim holds the row
// for about as long as this one has taken, but a user's transaction can do so for much longer.
const (
	leastConfirmPatience   = 300 * time.Millisecond
	confirmPatiencePerTime = 3 // times as long as the attempt has taken
)

// An optimist is a transaction in the unsharded layout. In the sharded one, the tickets of all queues would be on one shard.
type optimist struct{ *transaction }

var (
	_ contended.Optimist         = optimist{}
	_ contended.OptimisticDriver = database{}
)

// optimism is what an attempt was told through [contended.Optimist].
type optimism struct {
	rivals    *rivals // nil unless it yields
	draw      *draw   // nil unless it spreads
	spreadAt  time.Time
	condition *contended.Condition
}

// HasOptimists implements [contended.OptimisticDriver].
func (d database) HasOptimists() bool { return !d.s.isSharded() }

// HasRivals implements [contended.Optimist].
func (o optimist) HasRivals(scope string) bool {
	return o.session == nil && o.store.rivalsIn(scope).areRecent()
}

// Yield implements [contended.Optimist].
func (o optimist) Yield(scope string) {
	if o.session == nil {
		o.rivals = o.store.rivalsIn(scope)
	}
}

// Spread implements [contended.Optimist].
func (o optimist) Spread() {
	o.draw = &draw{rivals: o.rivals}
	o.spreadAt = time.Now()
}

// Confirm implements [contended.Optimist].
func (o optimist) Confirm(c contended.Condition) { o.condition = &c }

// endOptimism follows an attempt, and returns its error.
func (t *transaction) endOptimism(ctx context.Context, err error) error {
	if t.draw != nil {
		t.store.endDraw(t.draw, err == nil)
		t.skipper = skipper{busy: t.skipper.busy} // a search for the busy rows would hold up the rivals, who would then search too
	}
	patience := max(leastConfirmPatience, confirmPatiencePerTime*time.Since(t.spreadAt))
	switch {
	case t.rivals != nil && hasCode(err, codeWriteConflict):
		t.rivals.note()
		return &bodyError{contended.ErrTaken}
	case err == nil && t.condition != nil && t.store.confirm(ctx, *t.condition, patience) != nil:
		return &bodyError{contended.ErrUnconfirmed}
	}
	return err
}

// confirm returns an error unless a condition holds. Some increments can be written all the same.
func (s *Store) confirm(ctx context.Context, c contended.Condition, patience time.Duration) error {
	b := s.newBulk()
	b.waitsForMajority = true
	table := c.Counter.Table
	for i := range c.Rows.Len() {
		row := c.Rows.Row(i)
		b.update(table, anywhere, assumedOf(c, row), incrementOf(c, row[:table.Key]))
	}
	for i := range c.Absent.LookUps.Len() {
		b.forbid(c.Absent.Table, byID(placeOf(c.Absent.Table, c.Absent.LookUps.Row(i)...)))
	}
	// The driver passes the deadline on to the server. A caller that has given up would have to undo the commit.
	ctx, cancel := context.WithTimeout(mongo.NewSessionContext(context.WithoutCancel(ctx), nil), patience)
	defer cancel()
	return b.runAll(ctx)
}

// assumedOf returns the filter for one of the rows of a condition.
func assumedOf(c contended.Condition, row []any) bson.D {
	table := c.Counter.Table
	least, most := row[len(table.Columns)], row[len(table.Columns)+1]
	filter := byID(placeOf(table, row[:table.Key]...))
	filter = append(filter, bson.E{Key: table.Columns[c.Counter.Set[0]].Name, Value: bson.M{"$gte": least, "$lte": most}})
	for _, column := range c.Unchanged {
		filter = append(filter, bson.E{Key: table.Columns[column].Name, Value: row[column]}) // null is also what is not there
	}
	return filter
}

// incrementOf returns the update for the row of a condition that has a key. The counter's other columns only grow, because the
// confirmations of rivals come in any order.
func incrementOf(c contended.Condition, key []any) bson.D {
	table := c.Counter.Table
	for i := range c.Increments.Len() {
		given := c.Increments.Row(i)
		if !slices.Equal(given[:table.Key], key) {
			continue
		}
		greatest := bson.M{}
		for n, column := range c.Counter.Set[1:] {
			if value := given[table.Key+1+n]; value != nil {
				greatest[table.Columns[column].Name] = value
			}
		}
		added := bson.M{"turn": int64(1), table.Columns[c.Counter.Set[0]].Name: given[table.Key]}
		return bson.D{{Key: "$inc", Value: added}, {Key: "$max", Value: greatest}}
	}
	return bson.D{turn}
}

// isWindow reports whether a read is one that [contended.Optimist.Spread] means.
func isWindow(r *driver.Read) bool { return r.Skip && r.Limit > 0 && !r.Single() }
