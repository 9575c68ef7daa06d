package mongo

import (
	"context"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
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

// Without SKIP LOCKED, all claims would go for the same first jobs, and all but one would fail. So rivals draw tickets first:
//
//  1. A claim reads the first places of its windows from the index, more than it needs. These are its offers.
//  2. One findAndModify gives it the first offers for which nobody has a ticket, and lists these in a document of the scope. No
//     transaction touches that document, so the server queues the draws.
//  3. Its transaction reads only the rows of its tickets.
//
// Tickets are only advice: write conflicts still decide who gets a row. They stay after the commit, because a rival's offers can be
// older than that. They end with the store's next draw or after their lifetime, and at once if the claim has left some of its rows.
const (
	ticketLifetime = 2 * time.Second // from the draw to the commit, on a slow network too. So long do the rows of a dead store wait
	rivalryLasts   = 5 * time.Second // after the last sign of a rival
	spareOffers    = 32              // of each window, for the rivals that have come since the last draw

	// ticketDocuments is how many documents the scopes share. So these have no tenant's name, and need no clean-up.
	ticketDocuments = 64
)

// rivals is what a store knows about the scopes of one document. It is safe for concurrent use.
type rivals struct {
	mu       sync.Mutex
	document int
	seenAt   time.Time
	crowd    int   // how many rows of a window the rivals have had lately
	lastDraw int64 // that has ended, or 0

	extraTime time.Duration // is added to ticketLifetime and rivalryLasts; only tests set it, before the first claim
}

func (s *Store) rivalsIn(scope string) *rivals {
	n := int(hashOf(scope) % ticketDocuments)
	r := &s.rivals[n]
	r.mu.Lock()
	defer r.mu.Unlock()
	r.document = n
	return r
}

func hashOf(text string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(text)) // it never fails
	return h.Sum32()
}

// ticketOf returns a short name for a place. If two places have the same, one of them waits a little longer.
func ticketOf(place string) int32 { return int32(hashOf(place) >> 1) } //nolint:gosec // it has 31 bits

func (r *rivals) areRecent() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.seenAt) < rivalryLasts+r.extraTime
}

func (r *rivals) note() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seenAt = time.Now()
}

// noteCrowd follows a draw. The estimate shrinks slowly, because too few offers cost another draw.
func (r *rivals) noteCrowd(crowd int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.crowd = max(crowd, r.crowd*3/4)
	if crowd > 0 {
		r.seenAt = time.Now()
	}
}

// A draw has the tickets of one attempt.
type draw struct {
	rivals   *rivals
	document int
	id       int64    // 0 until it was sent
	places   []string // of its tickets, ascending
	table    *driver.Table
	written  int // rows of that table
}

// An offer is the first places of a window.
type offer struct {
	window *find
	places []string // ascending
}

// narrow lets the windows among some queries find only the rows of the tickets, which it draws the first time.
func (s *Store) narrow(ctx context.Context, d *draw, finds []*find, reads []*driver.Read) ([]*find, error) {
	isOfWindow := func(f *find) bool { return f.order != 0 && isWindow(reads[f.spans[0].read]) }
	windows := slices.DeleteFunc(slices.Clone(finds), func(f *find) bool { return !isOfWindow(f) })
	if d.id == 0 && len(windows) > 0 {
		d.table = reads[windows[0].spans[0].read].Table
		if err := s.drawTickets(mongo.NewSessionContext(ctx, nil), d, windows, reads); err != nil {
			return nil, err
		}
	}
	for _, f := range windows {
		f.only = slices.DeleteFunc(slices.Clone(d.places), func(place string) bool { return place < f.spans[0].low || place >= f.spans[0].high })
	}
	return slices.DeleteFunc(finds, func(f *find) bool { return isOfWindow(f) && len(f.only) == 0 }), nil
}

// drawTickets has steps 1 and 2. It offers more rows until it gets a ticket, or the windows have no more.
func (s *Store) drawTickets(ctx context.Context, d *draw, windows []*find, reads []*driver.Read) error {
	d.id = rand.Int64() | 1 //nolint:gosec // it is no secret
	d.rivals.mu.Lock()
	d.document = d.rivals.document
	extra, replaced := 2*d.rivals.crowd+spareOffers, d.rivals.lastDraw
	d.rivals.lastDraw = 0
	d.rivals.mu.Unlock()
	for ; ; extra *= 4 {
		offers, err := s.readOffers(ctx, windows, reads, extra)
		if err != nil {
			return err
		}
		if len(offers) == 0 {
			return &bodyError{contended.ErrAllTaken}
		}
		tickets, err := s.sendDraw(ctx, d, offers, replaced)
		if err != nil {
			return err
		}
		crowd, hasMore := 0, false
		for _, o := range offers {
			crowd = max(crowd, d.keep(o, tickets))
			hasMore = hasMore || len(o.places) == o.window.limit+extra
		}
		d.rivals.noteCrowd(crowd)
		slices.Sort(d.places)
		switch {
		case len(d.places) > 0:
			return nil
		case !hasMore:
			return &bodyError{contended.ErrAllTaken}
		}
	}
}

// keep adds the places of an offer for which the draw has tickets. It returns how many it has passed over for these.
func (d *draw) keep(o offer, tickets []int32) (passed int) {
	isWon := make(map[int32]bool, len(tickets))
	for _, ticket := range tickets {
		isWon[ticket] = true
	}
	kept := 0
	for _, place := range o.places {
		switch {
		case kept == o.window.limit:
			return passed
		case isWon[ticketOf(place)]:
			d.places = append(d.places, place)
			kept++
		default:
			passed++
		}
	}
	return passed
}

// readOffers reads only the index, and no snapshot. It leaves out the windows that are empty.
func (s *Store) readOffers(ctx context.Context, windows []*find, reads []*driver.Read, extra int) ([]offer, error) {
	var offers []offer
	for batch := range slices.Chunk(windows, mostUnited) {
		more, err := readUnitedOffers(ctx, batch, reads, extra)
		if err != nil {
			return nil, err
		}
		offers = append(offers, more...)
	}
	return offers, nil
}

// readUnitedOffers is one command of readOffers.
func readUnitedOffers(ctx context.Context, windows []*find, reads []*driver.Read, extra int) ([]offer, error) {
	pipelines := make([]bson.A, len(windows))
	for i, f := range windows {
		due := f.spans[0]
		if r := reads[due.read]; r.Until != nil {
			due.high = endOfUntil(r, due.of)
		}
		pipelines[i] = bson.A{
			doc("$match", doc(f.field, due.filter())), doc("$sort", doc(f.field, 1)), doc("$limit", f.limit+extra),
			doc("$group", bson.M{"_id": i, "places": doc("$push", "$"+f.field)}),
		}
	}
	cursor, err := windows[0].collection.Clone(options.Collection().SetReadConcern(readconcern.Local())).Aggregate(ctx, unionOf(windows, pipelines), options.Aggregate().SetBatchSize(batchSize))
	if err != nil {
		return nil, err
	}
	var found []struct {
		Window int `bson:"_id"`
		Places []string
	}
	if err := cursor.All(ctx, &found); err != nil {
		return nil, err
	}
	offers := make([]offer, len(found))
	for i, one := range found {
		offers[i] = offer{window: windows[one.Window], places: one.Places}
	}
	return offers, nil
}

// sendDraw returns the tickets that it has won. It also removes the draws that have ended.
//
// The document is {draws: [{id, until, tickets}]}. The server does not promise that $setDifference keeps the order of its first array.
// If it didn't, jobs would be claimed out of order among the offers, and a test would show that.
func (s *Store) sendDraw(ctx context.Context, d *draw, offers []offer, replaced int64) ([]int32, error) {
	won := bson.A{}
	for _, o := range offers {
		wanted := make([]int32, len(o.places))
		for i, place := range o.places {
			wanted[i] = ticketOf(place)
		}
		won = append(won, doc("$slice", bson.A{doc("$setDifference", bson.A{doc("$literal", wanted), "$$taken"}), o.window.limit}))
	}
	lifetime := (ticketLifetime + d.rivals.extraTime).Milliseconds()
	isLive := doc("$and", bson.A{
		doc("$gt", bson.A{"$$this.until", "$$NOW"}),
		doc("$lte", bson.A{"$$this.until", doc("$add", bson.A{"$$NOW", 2 * lifetime})}), // the clock can be set back
		doc("$not", doc("$in", bson.A{"$$this.id", bson.A{replaced, d.id}})),
	})
	taken := doc("$reduce", bson.M{"input": "$draws", "initialValue": bson.A{}, "in": doc("$concatArrays", bson.A{"$$value", "$$this.tickets"})})
	own := bson.M{
		"id": d.id, "until": doc("$add", bson.A{"$$NOW", lifetime}),
		"tickets": doc("$let", bson.M{"vars": doc("taken", taken), "in": doc("$concatArrays", won)}),
	}
	// The client's FindOneAndUpdate is a retryable write, for which the server would store a copy of the document.
	command := bson.D{
		{Key: "findAndModify", Value: s.coordination.Name()},
		{Key: "query", Value: doc("_id", d.document)},
		{Key: "update", Value: bson.A{
			doc("$set", doc("draws", doc("$filter", bson.M{"input": doc("$ifNull", bson.A{"$draws", bson.A{}}), "cond": isLive}))),
			doc("$set", doc("draws", doc("$concatArrays", bson.A{"$draws", bson.A{own}}))),
		}},
		{Key: "upsert", Value: true},
		{Key: "new", Value: true},
		{Key: "fields", Value: doc("draws", doc("$slice", -1))},
		{Key: "writeConcern", Value: doc("w", 1)},
	}
	var reply struct {
		Value struct{ Draws []struct{ Tickets []int32 } }
	}
	if err := s.coordination.Database().RunCommand(ctx, command).Decode(&reply); err != nil {
		return nil, err
	}
	if len(reply.Value.Draws) != 1 {
		return nil, errUnreadableReply
	}
	return reply.Value.Draws[0].Tickets, nil
}

// endDraw follows the attempt of a draw. If that has left some of its rows, it gives the tickets back in the background.
func (s *Store) endDraw(d *draw, hasCommitted bool) {
	d.rivals.mu.Lock()
	d.rivals.lastDraw = d.id
	d.rivals.mu.Unlock()
	if len(d.places) == 0 || hasCommitted && d.written >= len(d.places) {
		return
	}
	open := s.calls.EnterAgain() // the call of the attempt is not over
	go func() {
		defer s.calls.Leave()
		ctx, cancel := context.WithTimeout(open, ticketLifetime)
		defer cancel()
		_, _ = s.coordination.UpdateMany(ctx, doc("_id", d.document), doc("$pull", doc("draws", doc("id", d.id)))) // otherwise they expire
	}()
}
