package mongo

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
)

// A database is the [driver.Driver] of a store.
//
// It does not embed the store, because the compiler would generate two wrappers for each method of the engine.
type database struct{ s *Store }

var _ driver.Driver = database{}

// Writable implements [driver.Driver].
func (d database) Writable(ctx context.Context) error {
	if err := d.s.enter(ctx); err != nil {
		return err
	}
	d.s.calls.Leave()
	if ctx.Value(inBody{d.s}) != nil {
		return store.ErrNestedTransaction
	}
	return nil
}

// Now implements [driver.Reader].
func (d database) Now(ctx context.Context) (time.Time, error) {
	if d.s.options.Clock != nil {
		return d.s.options.Clock.Now(), nil
	}
	if now, known := d.s.time.Now(); known {
		return now, nil
	}
	var answer struct {
		LocalTime time.Time `bson:"localTime"`
	}
	// The context may carry a session, whose transaction this is not a part of.
	alone := mongo.NewSessionContext(ctx, nil)
	sent := time.Now()
	err := d.s.admin.RunCommand(alone, bson.D{{Key: "hello", Value: 1}}, options.RunCmd().SetReadPreference(readpref.Primary())).Decode(&answer)
	if err != nil {
		return time.Time{}, wrap(ctx, err, 0)
	}
	return d.s.time.Learn(answer.LocalTime, sent), nil
}

// Read implements [driver.Reader]. All its commands read one snapshot, which a majority of the nodes has.
func (d database) Read(ctx context.Context, reads ...*driver.Read) error {
	if err := d.s.enter(ctx); err != nil {
		return err
	}
	defer d.s.calls.Leave()
	return d.s.repeat(ctx, func() error { return d.s.readSnapshot(ctx, reads) })
}

// readSnapshot is one attempt of Read.
func (s *Store) readSnapshot(ctx context.Context, reads []*driver.Read) error {
	finds := s.plan(reads)
	if len(finds) == 0 {
		return s.find(ctx, nil, reads)
	}
	if err := s.directory.resolveReads(ctx, reads); err != nil {
		return err
	}
	if err := s.syncOwnShards(ctx, s.directory.partitionsOf(reads...)); err != nil {
		return err
	}
	if len(finds) == 1 {
		return s.find(mongo.NewSessionContext(ctx, nil), finds, reads)
	}
	// The later commands of such a session read at the time of the first. Unlike a transaction, it needs no commit.
	session, err := s.client.StartSession(options.Session().SetSnapshot(true))
	if err != nil {
		return err
	}
	defer session.EndSession(ctx)
	return s.find(mongo.NewSessionContext(ctx, session), finds, reads)
}

// briefAttempts is how often a transaction begins again that others wait for.
const briefAttempts = 2

// Transact implements [driver.Driver]. It also commits a transaction that has only read: that
// proves that a majority of the nodes has what was read.
func (d database) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.Writable(ctx); err != nil {
		return err
	}
	if err := d.s.enter(ctx); err != nil {
		return err
	}
	defer d.s.calls.Leave()
	conflicts := 0
	learnt := skipper{busy: map[string]bool{}}
	isWide := false
	err := d.s.repeat(ctx, func() error {
		t := &transaction{store: d.s, skipper: learnt}
		if !isWide {
			t.reach = d.s.narrowReach()
		}
		err := t.endOptimism(ctx, d.attempt(ctx, t, body))
		if errors.Is(err, errTooNarrow) {
			t = &transaction{store: d.s, skipper: skipper{busy: learnt.busy}}
			err = d.attempt(ctx, t, body)
		}
		isWide = !t.reach.isNarrow
		learnt = t.skipper
		if err != nil && t.brief && transient(err) {
			if conflicts++; conflicts == briefAttempts {
				return &store.BusyError{Err: err}
			}
		}
		return err
	})
	if unknown, ok := errors.AsType[*unknownCommit](err); ok {
		return &driver.UnknownOutcomeError{Err: unknown.err}
	}
	if own, ok := errors.AsType[*bodyError](err); ok {
		return own.err
	}
	return err
}

func (d database) attempt(ctx context.Context, t *transaction, body func(context.Context, driver.Tx) error) error {
	defer func() {
		if t.session != nil && !t.committing { // the body failed or panicked
			t.store.abort(ctx, t.session, t.failed)
		}
	}()
	if err := t.relock(ctx); err != nil {
		return err
	}
	var tx driver.Tx = t
	if d.HasOptimists() {
		tx = optimist{t}
	}
	err := body(ctx, tx)
	switch {
	case t.committing:
		if t.failed == nil {
			d.s.tell(t.told)
		}
		return t.failed
	case t.failed != nil:
		return t.failed // whatever the body made of it
	case errors.Is(err, countersign.ErrRefused) && t.read && t.session != nil:
		return t.confirmRefusal(ctx, err)
	case err != nil:
		return &bodyError{err}
	}
	if err := t.commit(ctx); err != nil {
		return err
	}
	d.s.tell(t.told)
	return nil
}

// confirmRefusal returns the refusal once a majority of the nodes has what it rests on. A transaction
// reads commits that a failover can still undo, and only its own commit waits for them.
func (t *transaction) confirmRefusal(ctx context.Context, refusal error) error {
	if t.hasSent { // these writes must not commit; a later snapshot includes all that this one has
		t.beginAgain(ctx)
		session, err := t.begin(ctx, TransactionOptions())
		if err != nil {
			return err
		}
		if err := t.store.readNothing(session, t.reach.home); err != nil {
			return err
		}
	}
	t.committing = true
	err := t.store.commit(ctx, t.session)
	if unknown, ok := errors.AsType[*unknownCommit](err); ok {
		return wrap(ctx, unknown.err, 0) // nothing was written
	}
	if err != nil {
		return err
	}
	return &bodyError{refusal}
}

// readNothing makes the servers of some partitions begin the transaction of the session in ctx.
func (s *Store) readNothing(ctx context.Context, partitions partitionSet) error {
	return s.findNothing(ctx, s.rows, partitions)
}

func (s *Store) findNothing(ctx context.Context, rows *mongo.Collection, partitions partitionSet) error {
	o := options.FindOne()
	if s.isSharded() {
		o.SetHint(idIndex)
	}
	err := rows.FindOne(ctx, partitions.narrow(bson.D{{Key: "_id", Value: ""}}), o).Err()
	if errors.Is(err, mongo.ErrNoDocuments) {
		return nil
	}
	return err
}

// tell tells other processes. In the transaction itself, that would be two more writes.
func (s *Store) tell(told []string) {
	s.teller.Tell(&s.calls, told, func(ctx context.Context, told []string) {
		b := s.newBulk()
		b.notify(told)
		_ = b.send(ctx)
	})
}

// A transaction is a [driver.Guesser]. It begins with its first command. What it writes is
// sent with the next read, or before the commit.
type transaction struct {
	optimism
	store      *Store
	session    *mongo.Session
	queued     []driver.Write
	held       *heldWork   // of earlier requests in a user's transaction, or nil
	admission  *admission  // counts the commands of a user's transaction, or is nil
	locked     []lockedRow // that no other transaction may have changed
	reserved   []string    // names whose reservation waits for the next read: see Reserve
	told       []string    // notices, which are sent after the commit; those of a caller's transaction, with its last writes
	skipper    skipper
	reach      reach
	last       bool
	hasSent    bool // writes
	wrote      bool
	brief      bool // others wait for this transaction
	joined     bool // it is one request in a user's transaction
	read       bool // it has read something
	committing bool
	failed     error
}

// A lockedRow is a table and the _id of a row.
type lockedRow struct {
	table     *driver.Table
	id        string
	partition partition
}

// begin returns the context for the commands of the transaction.
func (t *transaction) begin(ctx context.Context, o *options.TransactionOptionsBuilder) (context.Context, error) {
	if t.session == nil {
		session, err := t.store.startSession(ctx)
		if err != nil {
			return nil, err
		}
		if err := session.StartTransaction(o); err != nil {
			t.store.endSession(ctx, session)
			return nil, err
		}
		t.session = session
	}
	return mongo.NewSessionContext(ctx, t.session), nil
}

// enter is [reach.enter]. A transaction that has not begun becomes wide instead of failing.
func (t *transaction) enter(partitions partitionSet) error {
	err := t.reach.enter(partitions)
	if err != nil && t.session == nil {
		t.reach = reach{}
		return nil
	}
	return err
}

// beginReading is begin for a read.
func (t *transaction) beginReading(ctx context.Context) (context.Context, error) {
	if t.session == nil && !t.reach.isNarrow { // no earlier: requests join a batch until it reads
		if err := t.store.syncOwnShards(ctx, nil); err != nil {
			return nil, err
		}
	}
	return t.begin(ctx, t.reach.options())
}

// beginWriting is begin for a write. A wide transaction on several shards needs its snapshot from the first command on.
func (t *transaction) beginWriting(ctx context.Context) (context.Context, error) {
	if t.store.isSharded() {
		return t.beginReading(ctx)
	}
	return t.begin(ctx, writingOptions())
}

func (t *transaction) fail(err error) error {
	if t.failed == nil {
		t.failed = err
	}
	return err
}

// Now implements [driver.Reader].
func (t *transaction) Now(ctx context.Context) (time.Time, error) {
	now, err := database{t.store}.Now(ctx)
	if err != nil {
		return now, t.fail(err)
	}
	return now, nil
}

// Read implements [driver.Reader]. The rows that it locks are written at the end: if another
// transaction has changed one since this one began, that fails.
func (t *transaction) Read(ctx context.Context, reads ...*driver.Read) error {
	if t.failed != nil {
		return t.failed
	}
	if !slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.LookUps.Len() > 0 }) {
		return t.store.find(ctx, nil, reads) // it needs to see no writes
	}
	if err := t.flush(ctx); err != nil {
		return err
	}
	if err := t.store.directory.resolveReads(ctx, reads); err != nil {
		return t.fail(err)
	}
	if t.joined {
		t.reach.noteLocks(t.store.directory, reads)
	}
	inside, aside := t.reach.divide(t.store.directory, reads)
	if err := t.enter(t.store.directory.partitionsOf(inside...)); err != nil {
		return t.fail(err)
	}
	if !t.reach.isNarrow {
		return t.readInside(ctx, reads)
	}
	if err := t.readInside(ctx, inside); err != nil {
		return err
	}
	if err := t.sendReservations(ctx); err != nil {
		return err
	}
	if err := t.store.readAside(ctx, aside); err != nil {
		return t.fail(err)
	}
	return nil
}

func (t *transaction) readInside(ctx context.Context, reads []*driver.Read) error {
	finds := t.store.plan(reads)
	if t.draw != nil {
		var err error
		if finds, err = t.store.narrow(ctx, t.draw, finds, reads); err != nil {
			return t.fail(err)
		}
	}
	if len(finds) == 0 {
		return t.store.find(ctx, nil, reads)
	}
	for _, f := range finds {
		f.busy = t.skipper.busy
	}
	session, err := t.beginReading(ctx)
	if err != nil {
		return t.fail(err)
	}
	if len(t.reserved) > 0 { // a reserved row seldom exists, and then its query is not needed
		b := t.takeReservations()
		remaining := b.probeFinds(finds, reads)
		if err := t.send(ctx, b); err != nil {
			return err
		}
		finds = remaining()
	}
	admission := t.admission
	if len(finds) == 0 { // nothing is sent, and the admission must not take that for the server's answer
		admission = nil
	}
	if err := admission.track(func() error { return t.store.find(session, finds, reads) }); err != nil {
		return t.fail(err)
	}
	t.read = true
	for _, r := range reads {
		t.brief = t.brief || r.Brief
		if t.draw != nil && isWindow(r) {
			continue
		}
		before := len(t.locked)
		for i := 0; r.Lock && i < r.Found.Len(); i++ {
			key := r.Found.Row(i)[:r.Table.Key] // a lock returns the key first
			t.locked = append(t.locked, lockedRow{r.Table, placeOf(r.Table, key...), t.store.directory.partitionOf(keyFragment(r.Table, key))})
		}
		if len(t.locked) == before {
			continue
		}
		set := lockSet{rows: slices.Clone(t.locked[before:]), canSkip: r.Skip, isEager: r.Eager && !r.Brief}
		t.skipper.sets = append(t.skipper.sets, set)
		if set.isEager && !t.joined { // a request in a caller's transaction sends its locks when it ends
			if err := t.lockEagerly(ctx, set.rows); err != nil {
				return err
			}
		}
	}
	return nil
}

// Write implements [driver.Tx].
func (t *transaction) Write(_ context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		if w.Len() > 0 {
			t.queued, t.wrote = append(t.queued, w), true
		}
		if t.draw != nil && w.Len() > 0 && w.Table == t.draw.table {
			t.draw.written += w.Len()
		}
	}
	return t.failed
}

// DeleteAll implements [driver.Tx].
func (t *transaction) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if err := t.flush(ctx); err != nil {
		return 0, err
	}
	first := placeOf(table, key...)
	p, err := t.store.directory.find(ctx, keyFragment(table, key))
	if err == nil {
		err = t.enter(partitionSet{p: true})
	}
	if err != nil {
		return 0, t.fail(err)
	}
	b := t.newBulk()
	b.timeout = deleteTimeout
	b.deleteFrom(table, first, p)
	err = t.send(ctx, b)
	t.locked = slices.DeleteFunc(t.locked, func(l lockedRow) bool { return l.id >= first && l.id < beyond(first) })
	return int(b.reported.deleted), err
}

// Reserve implements [driver.Tx]. It inserts a document and deletes it again: another
// transaction that does the same meanwhile fails, and begins again.
//
// In a user's transaction, the reservation goes with the request's next read, whose look-ups it can answer: see
// [probe].
func (t *transaction) Reserve(ctx context.Context, name string) error {
	if err := t.flush(ctx); err != nil {
		return err
	}
	if err := t.enter(partitionSet{t.store.partitionOfName(name): true}); err != nil {
		return t.fail(err)
	}
	t.reserved = append(t.reserved, name)
	if t.joined {
		return nil
	}
	return t.sendReservations(ctx)
}

func (t *transaction) sendReservations(ctx context.Context) error {
	if len(t.reserved) == 0 {
		return nil
	}
	return t.send(ctx, t.takeReservations())
}

func (t *transaction) takeReservations() *bulk {
	b := t.newBulk()
	for _, name := range t.reserved {
		b.insertAndDelete("reserved\x00"+name, t.store.partitionOfName(name))
	}
	t.reserved = nil
	return b
}

// Notify implements [driver.Tx].
func (t *transaction) Notify(text string) {
	if !t.store.options.PollOnly {
		t.told = append(t.told, text)
	}
}

// flush sends what is to be written. Nothing but the locks is left to write if the transaction
// is a caller's, who may rest something on what was locked.
func (t *transaction) flush(ctx context.Context) error {
	if t.failed != nil {
		return t.failed
	}
	var expected []*driver.Read
	if t.held != nil {
		t.queued = append(t.held.writes, t.queued...)
		expected = t.held.expected
		*t.held = heldWork{}
	}
	needsLocks := t.last && (t.wrote || (t.joined && len(t.locked) > 0))
	if len(t.queued) == 0 && len(expected) == 0 && !needsLocks {
		return nil
	}
	if err := t.store.directory.resolveWrites(ctx, t.queued); err != nil {
		return t.fail(err)
	}
	b := t.newBulk()
	for _, r := range expected {
		if r.Lock { // before the write that changes this row
			b.expect(r)
		}
	}
	for _, w := range t.queued {
		b.write(w)
	}
	for _, r := range expected {
		if !r.Lock { // behind the writes, which may create this row
			b.expect(r)
		}
	}
	for _, l := range t.locked {
		if !b.written[l.id] {
			b.touch(l)
		}
	}
	if t.last && t.joined {
		b.notify(t.told)
	}
	t.queued, t.locked = nil, nil
	if len(b.all) == 0 {
		return nil
	}
	return t.send(ctx, b)
}

func (t *transaction) newBulk() *bulk {
	b := t.store.newBulk()
	b.reach = t.reach
	return b
}

func (t *transaction) send(ctx context.Context, b *bulk) error {
	if err := store.CheckContext(ctx); err != nil {
		return t.fail(err)
	}
	session, err := t.beginWriting(ctx)
	if err == nil {
		t.hasSent = true
		err = t.admission.track(func() error { return b.send(session) })
	}
	if err != nil {
		return t.fail(err)
	}
	return nil
}

// commit sends the writes and commits.
func (t *transaction) commit(ctx context.Context) error {
	t.last = true
	if err := t.flush(ctx); err != nil {
		return err
	}
	if t.session == nil {
		return nil
	}
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	t.committing = true
	return t.store.commit(ctx, t.session)
}

// GuessesLoosely implements [driver.LooseGuesser].
func (*transaction) GuessesLoosely() bool { return true }

// Guess implements [driver.Guesser]: one command, and the commit.
func (t *transaction) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	isRight, err := t.sendGuess(ctx, same, writes)
	if !isRight {
		return false, err
	}
	t.committing = true
	if err := t.store.commit(ctx, t.session); err != nil {
		t.failed = err
		return false, err
	}
	return true, nil
}

// RehearseGuess reports whether Guess would commit, and writes nothing. Only [driver.Faults.Wrap] calls it.
func (t *transaction) RehearseGuess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	isRight, err := t.sendGuess(ctx, same, writes)
	if isRight {
		t.beginAgain(ctx)
	}
	return isRight, err
}

// sendGuess sends the writes of a guess, and aborts the transaction if it is wrong. Rows that must be
// unchanged are written if they are locked, and read before if they are not.
func (t *transaction) sendGuess(ctx context.Context, same []driver.Same, writes []driver.Write) (bool, error) {
	if err := t.store.directory.resolveWrites(ctx, writes); err != nil {
		return false, t.fail(err)
	}
	b := t.newBulk()
	for _, s := range same {
		if s.Lock {
			b.same(s)
		} else if unchanged, err := t.unchanged(ctx, s); !unchanged {
			return false, err
		}
	}
	for _, w := range writes {
		b.write(w)
	}
	b.checkUnchanged()
	err := t.send(ctx, b)
	if err == nil {
		return true, nil
	}
	if transient(err) || hasCode(err, codeDuplicateKey) {
		t.beginAgain(ctx)
		return false, nil
	}
	return false, err
}

// unchanged reports whether rows are exactly like this.
func (t *transaction) unchanged(ctx context.Context, s driver.Same) (bool, error) {
	read := driver.Read{Query: &driver.Query{Table: s.Table, Equal: s.Table.Key}, LookUps: driver.Rows{Width: s.Table.Key}}
	for i := range s.Len() {
		read.LookUps.Values = append(read.LookUps.Values, s.Row(i)[:s.Table.Key]...)
	}
	if err := t.Read(ctx, &read); err != nil {
		return false, err
	}
	if reflect.DeepEqual(read.Found.Values, s.Values) {
		return true, nil
	}
	t.beginAgain(ctx)
	return false, nil
}

// beginAgain aborts the transaction. The next command begins another one.
func (t *transaction) beginAgain(ctx context.Context) {
	if t.session != nil { // else it has only read aside
		t.store.abort(ctx, t.session, t.failed)
	}
	t.session, t.failed = nil, nil
	t.hasSent = false
}

// joined is the [driver.Driver] of a transaction that is open already.
type joined struct{ t *Tx }

// Writable implements [driver.Driver].
func (j joined) Writable(ctx context.Context) error {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	return j.t.ready(ctx)
}

// Watch implements [driver.Driver].
func (joined) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}

// Now implements [driver.Reader].
func (j joined) Now(ctx context.Context) (time.Time, error) { return database{j.t.s}.Now(ctx) }

// Read implements [driver.Reader].
func (j joined) Read(ctx context.Context, reads ...*driver.Read) error {
	return j.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return tx.Read(ctx, reads...) })
}

// Transact implements [driver.Driver].
func (j joined) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.ready(ctx); err != nil {
		return err
	}
	if t.needsJoin {
		if err := t.join(ctx); err != nil {
			return err
		}
	}
	x := t.newRequest()
	err := body(ctx, joinedRequest{Tx: x, transaction: x, state: t.txState})
	if err == nil {
		err = t.endRequest(ctx, x)
	}
	if t.open.isOver() { // the request went into the session's next transaction, which must not commit it
		abortOnServer(ctx, t.open.session)
		t.done = true
		return store.ErrTxDone
	}
	if x.failed != nil {
		t.awaited = x.skipper.eagerRows()
		t.breakWith(ctx, x.failed)
		return t.broken
	}
	return err
}

func (t *Tx) newRequest() *transaction {
	return &transaction{
		store: t.s, session: t.open.session, joined: true, held: &t.held, admission: t.admission,
		reach: t.reach.forNextRequest(),
	}
}

// breakWith makes all later requests and the commit fail.
func (t *Tx) breakWith(ctx context.Context, cause error) {
	t.cause = cause
	t.broken = t.explain(ctx, cause)
}

// explain returns what callers learn of the error that has ended the transaction.
func (t *Tx) explain(ctx context.Context, err error) error {
	switch {
	case !errors.Is(err, errTooNarrow):
		return wrap(ctx, err, 0)
	case t.isCallers:
		return &countersign.MalformedError{Field: "session", Reason: "has a transaction without a snapshot, and this request reads several shards: begin it with mongo.TransactionOptions()"}
	}
	return &store.BusyError{Err: err} // InTx begins again
}

// ready returns why there can be no more requests, or nil.
func (t *Tx) ready(ctx context.Context) error {
	switch {
	case t.broken != nil:
		return t.broken
	case t.done:
		return store.ErrTxDone
	case !t.open.isOpen():
		// Whoever started it has ended it. What the driver sends in such a session is
		// outside this transaction, and could stay.
		t.done = true
		return store.ErrTxDone
	}
	return store.CheckContext(ctx)
}

// inBody marks the context of a transaction's body on a store.
type inBody struct{ store *Store }

// A bodyError is an error that the body of a transaction has returned.
type bodyError struct{ err error }

func (e *bodyError) Error() string { return e.err.Error() }
func (e *bodyError) Unwrap() error { return e.err }
