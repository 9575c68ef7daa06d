package postgres

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/remote"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A database is the [driver.Driver] of a store.
//
// It does not embed the store, because the compiler would generate two wrappers for each method of the engine.
type database struct{ s *Store }

var _ driver.Driver = database{}

// attempts is how often a transaction is carried out that failed for a reason that may pass:
// a deadlock, a snapshot that is too old, a row that another transaction has inserted, a lost
// connection.
const attempts = 5

// briefly is how long a transaction waits for a lock before it counts as one that waits.
const briefly = 10 * time.Millisecond

// Writable implements [driver.Driver].
func (d database) Writable(ctx context.Context) error {
	if err := d.s.enterWriting(ctx); err != nil {
		return err
	}
	d.s.calls.Leave()
	return nil
}

// inBody marks the context of a transaction's body on a store.
type inBody struct{ store *Store }

// enterWriting is enter for calls that write.
func (s *Store) enterWriting(ctx context.Context) error {
	if err := s.enterOutsideBody(ctx); err != nil {
		return err
	}
	s.needsPrimary.Store(true)
	return nil
}

// enterOutsideBody is enter for calls that would wait for the transaction of their own context.
func (s *Store) enterOutsideBody(ctx context.Context) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	if ctx.Value(inBody{s}) != nil {
		s.calls.Leave()
		return store.ErrNestedTransaction
	}
	return nil
}

// read runs a statement on any connection. A connection that was lost while nobody used it
// shows only now, so the statement is sent again on others. reads are those that it fills in.
func (s *Store) read(ctx context.Context, makes func() *pgsql.Statement, reads ...*driver.Read) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.calls.Leave()
	return s.repeat(ctx, func(started time.Time) error {
		conn, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		defer s.release(conn)
		defer s.watchLastServer(conn.Conn())()
		run, cancel := s.bounded(ctx)
		defer cancel()
		statements := []*pgsql.Statement{makes()}
		if p := statements[0].Planning; p != pgsql.AnyPlan {
			statements = []*pgsql.Statement{{Text: "SELECT " + pgsql.PlannerSettings[p].Set}, statements[0]}
		}
		var state sessionState
		if slices.ContainsFunc(reads, isDurable) {
			statements = append(statements, s.askState(&state))
		}
		stuck := s.unlessStuck(conn.Conn(), s.options.BusyTimeout, func() { err = ownSession{conn}.run(run, statements...) })
		if stuck && err != nil {
			return &store.BusyError{Waited: time.Since(started), Err: err}
		}
		if err == nil {
			return s.confirmReads(ctx, conn.Conn(), state, reads)
		}
		return s.readError(ctx, err, started)
	})
}

// Read implements [driver.Reader].
func (d database) Read(ctx context.Context, reads ...*driver.Read) error {
	asked := asked(reads)
	if len(asked) == 0 {
		if err := d.s.enter(ctx); err != nil {
			return err
		}
		d.s.calls.Leave()
		return nil
	}
	return d.s.read(ctx, func() *pgsql.Statement { return d.s.texts.Find(asked...) }, asked...)
}

// asked returns the reads that have look-ups. The others find nothing.
func asked(reads []*driver.Read) []*driver.Read {
	var all []*driver.Read
	for _, r := range reads {
		if r.Found = (driver.Rows{Width: len(r.Shown())}); r.LookUps.Len() > 0 {
			all = append(all, r)
		}
	}
	return all
}

// Now implements [driver.Reader].
func (d database) Now(ctx context.Context) (time.Time, error) {
	if d.s.options.Clock != nil {
		return d.s.options.Clock.Now(), nil
	}
	if now, known := d.s.time.Now(); known {
		return now, nil
	}
	var now time.Time
	err := d.s.read(ctx, func() *pgsql.Statement { return d.s.askTime(&now) })
	return now, err
}

// readError says what became of a statement that wrote nothing.
func (s *Store) readError(ctx context.Context, err error, started time.Time) error {
	if err != nil && ctx.Err() != nil && countersign.KindOf(err) == nil {
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return wrap(err, time.Since(started))
}

// repeat calls f until it fails for another reason than a passing one.
func (s *Store) repeat(ctx context.Context, f func(started time.Time) error) error {
	started := time.Now()
	for n := 1; ; n++ {
		err := f(started)
		s.noteFullDisk(err)
		if isUnknown(err) || !isConnectionLost(err) && !isConflict(err) || n == attempts || ctx.Err() != nil || s.calls.Closed() {
			return err
		}
		time.Sleep(rand.N(time.Duration(n) * 2 * time.Millisecond))
	}
}

// Transact implements [driver.Driver]. A transaction that must wait for a lock begins again
// as one that waits. Only so many do at once that connections are left for the others.
func (d database) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.s.enterWriting(ctx); err != nil {
		return err
	}
	defer d.s.calls.Leave()
	var own *bodyError
	work := &ownWork{body: body}
	err := d.carryOut(ctx, briefly, work)
	if errors.Is(err, errWaits) {
		err = d.carryOutWaiting(runner.NotUrgent(ctx), work) // a wait for a lock must not block the reserve
	}
	if errors.As(err, &own) {
		return own.error
	}
	return err
}

// ownWork is what the attempts at one of the library's own transactions share.
type ownWork struct {
	body              func(context.Context, driver.Tx) error
	hasLostConnection bool // so the later attempts may be idle for longer: see idle.go
}

// retryLockAfter is the pause of a transaction that needs a lock and may not wait for it.
const retryLockAfter = 100 * time.Millisecond

// carryOutWaiting carries out a transaction that has met a lock. While other stores of the pool have all
// slots for such transactions, it tries again from time to time: its lock may be free long before theirs.
func (d database) carryOutWaiting(ctx context.Context, work *ownWork) error {
	if err := d.s.enterWaiting(ctx); err != nil {
		return err
	}
	defer func() { <-d.s.waiters }()
	started := time.Now()
	for {
		select {
		case d.s.shared.waiters <- struct{}{}:
			defer func() { <-d.s.shared.waiters }()
			return d.carryOut(ctx, d.s.options.BusyTimeout, work)
		case <-ctx.Done():
			return &store.NotTakenError{Err: countersign.ContextError(ctx)}
		case <-time.After(retryLockAfter):
		}
		if err := d.carryOut(ctx, briefly, work); !errors.Is(err, errWaits) {
			return err
		}
		if elapsed := time.Since(started); elapsed >= d.s.options.BusyTimeout {
			return &store.BusyError{Waited: elapsed}
		}
	}
}

// A bodyError is one that the body of a transaction has returned itself.
type bodyError struct{ error }

// errWaits says that the transaction must wait for another one.
var errWaits = errors.New("postgres: another transaction has locked a row")

func (d database) carryOut(ctx context.Context, wait time.Duration, work *ownWork) error {
	return d.s.repeat(ctx, func(started time.Time) error {
		conn, release, err := d.acquireFor(ctx, wait)
		if err != nil {
			return err
		}
		defer release()
		defer d.s.watchLastServer(conn.Conn())()
		t := &transaction{store: d.s, s: boundSession{ownSession{conn}, d.s, conn.Conn()}}
		err = d.s.within(ctx, conn.Conn(), t, wait, work)
		var own *bodyError
		switch {
		case isUnknown(err):
			return &driver.UnknownOutcomeError{Err: remote.Unanswered(ctx, err)}
		case errors.As(err, &own):
			return err
		case wait == briefly && isLockTimeout(err) && !t.brief:
			return errWaits
		case wasDemoted(conn.Conn(), err):
			d.s.leaveServer()
		}
		err = d.s.readError(ctx, err, started)
		work.hasLostConnection = work.hasLostConnection || isConnectionLost(err)
		return err
	})
}

// acquireFor takes a connection for a transaction that waits so long for a lock.
func (d database) acquireFor(ctx context.Context, wait time.Duration) (_ *pgxpool.Conn, release func(), _ error) {
	if wait != briefly {
		return d.s.acquireLong(ctx)
	}
	conn, err := d.s.acquire(ctx)
	return conn, func() { d.s.release(conn) }, err
}

// within carries out a transaction on the connection.
func (s *Store) within(ctx context.Context, conn *pgx.Conn, t *transaction, wait time.Duration, work *ownWork) error {
	g := &guesser{transaction: t, conn: conn, wait: wait, lockWait: wait}
	g.idle.limit = min(firstIdleLimit, answerTimeout)
	if work.hasLostConnection {
		g.ExpectSlowWork()
	}
	err := work.body(ctx, g)
	if err == nil && !g.done {
		err = g.allowUpload(ctx)
	}
	switch {
	case g.done:
		return nil
	case isUnknown(t.failed):
		return t.failed
	case t.failed != nil:
		rollback(conn)
		return lostConnection(t.failed)
	case err != nil || !t.wrote:
		return s.endUnwritten(ctx, conn, t, err)
	}
	if err := store.CheckContext(ctx); err != nil {
		rollback(conn)
		return err
	}
	for _, st := range t.queued {
		st.Planning = pgsql.AnyPlan // the transaction has all settings
	}
	if g.ownRow != nil {
		return s.commitUnlockingEarly(ctx, conn, t.queued, g.ownRow, t.told)
	}
	return s.commit(ctx, conn, g.timerForCommit(), append(g.takeBegin(), t.queued...), completeWAL, t.told)
}

// endUnwritten rolls back a transaction that leaves nothing behind. refused is the error of its body, or
// nil. A duplicate or a refusal is returned only when the standby has what it rests on.
func (s *Store) endUnwritten(ctx context.Context, conn *pgx.Conn, t *transaction, refused error) error {
	defer rollback(conn)
	if conn.PgConn().TxStatus() != 'I' && !t.polls && !errors.Is(refused, countersign.ErrRetryable) {
		late, cancel := patient(ctx)
		defer cancel()
		var state sessionState
		if err := (pgxSession{conn}).run(late, s.askState(&state), &pgsql.Statement{Text: "ROLLBACK"}); err != nil {
			return lostConnection(err)
		}
		if err := s.confirm(ctx, conn, state); err != nil {
			return err
		}
	}
	if refused != nil {
		return &bodyError{refused}
	}
	return nil
}

// A guesser is a [driver.Guesser]. It begins the transaction together with its first
// statements.
type guesser struct {
	*transaction
	conn     *pgx.Conn
	hasBegun bool // the statements of [guesser.begin] were sent, or are about to be
	done     bool // a guess was right, and everything is committed

	wait        time.Duration // for a lock, as [database.Transact] has chosen it
	lockWait    time.Duration // is wait, or longer after [guesser.ExpectRivals]
	idle        idleTimer
	isSlow      bool         // [guesser.ExpectSlowWork] was called
	isContended bool         // [guesser.LimitIdleTime] was called
	unsentBytes int          // of the queued writes
	ownRow      *driver.Read // of [guesser.UnlockEarly], or nil
}

// prepareSending comes before each round trip of the body.
func (g *guesser) prepareSending(ctx context.Context) error {
	g.queued = append(g.takeBegin(), g.queued...)
	g.idle.restart()
	return g.allowUpload(ctx)
}

// takeBegin returns the statements of [guesser.begin] at its first call, and nil at later ones.
func (g *guesser) takeBegin() []*pgsql.Statement {
	if g.hasBegun {
		return nil
	}
	g.hasBegun = true
	return g.begin(g.lockWait)
}

// timerForCommit returns nil for a contended transaction. That may have spent its time in a queue, and must not keep
// its locks for another round trip.
func (g *guesser) timerForCommit() *idleTimer {
	if g.isContended {
		return nil
	}
	return &g.idle
}

// Write implements [driver.Tx].
func (g *guesser) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		g.unsentBytes += driver.BytesOf(w.Values...)
	}
	return g.transaction.Write(ctx, writes...)
}

// Read implements [driver.Reader].
func (g *guesser) Read(ctx context.Context, reads ...*driver.Read) error {
	if err := g.prepareSending(ctx); err != nil {
		return err
	}
	return g.transaction.Read(ctx, reads...)
}

// DeleteAll implements [driver.Tx].
func (g *guesser) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if err := g.prepareSending(ctx); err != nil {
		return 0, err
	}
	return g.transaction.DeleteAll(ctx, table, key...)
}

// fitsOneStatement reports whether a guess can be sent as a single statement.
func fitsOneStatement(same []driver.Same, writes []driver.Write) bool {
	for i, w := range writes {
		if slices.ContainsFunc(writes[:i], func(o driver.Write) bool { return o.Table == w.Table && o.Kind != w.Kind }) {
			return false
		}
	}
	return len(same)+len(writes) <= pgsql.MaxShapes
}

// RehearseGuess reports whether Guess would commit, and writes nothing. Only [driver.Faults.Wrap] calls it.
func (g *guesser) RehearseGuess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !fitsOneStatement(same, writes) {
		return false, nil
	}
	defer rollback(g.conn)
	st := g.store.texts.Guess(same, writes)
	var err error
	g.store.unlessStuck(g.conn, g.store.options.BusyTimeout/8, func() {
		err = (pgxSession{g.conn}).run(ctx, &pgsql.Statement{Text: beginReadCommitted}, lockTimeout(briefly), st)
	})
	switch {
	case err == nil:
		return st.Number() == 1, nil
	case serverError(err) != nil && !idledOut(err): // as in Guess
		return false, nil
	}
	g.failed = err
	return false, err
}

// Guess implements [driver.Guesser].
func (g *guesser) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !fitsOneStatement(same, writes) {
		return false, nil
	}
	st := g.store.texts.Guess(same, writes)
	var err error
	g.store.unlessStuck(g.conn, g.store.options.BusyTimeout/8, func() {
		if !belong(writes, same) || g.store.expectsStandby.Load() {
			st.Planning = pgsql.AnyPlan // the transaction has all settings
			err = g.store.commit(ctx, g.conn, g.timerForCommit(), append(g.begin(briefly), st), noWAL, nil)
			return
		}
		// The statement is a transaction of its own. Its new rows belong to those that it
		// locks, so it waits for nobody but who has locked a whole table.
		late, cancel := patient(ctx)
		defer cancel()
		var state sessionState
		ask := g.store.askState(&state)
		ask.Text = ask.Carrier.Setting[st.Planning]
		err = (ownSession{g.conn}).run(late, ask, st)
		switch {
		case err == nil:
			err = g.store.confirm(ctx, g.conn, state)
		case surelyNotCommitted(err):
			err = lostConnection(err)
		default:
			err = &unknownError{err}
		}
	})
	switch {
	case err == nil:
		if g.done = st.Number() == 1; g.done {
			g.store.tell(g.told)
		}
		return g.done, nil
	case isUnknown(err):
		g.failed = err
		return false, err
	case serverError(err) != nil && !idledOut(err): // a row is there already, or somebody was in the way
		return false, nil
	}
	g.failed = err
	return false, err
}

// unlessStuck runs statements that can wait for a lock without a limit: one that stands alone, or one that is prepared
// while somebody has locked its table. If they wait for a lock after the limit, they are cancelled, and stuck is true.
func (s *Store) unlessStuck(conn *pgx.Conn, limit time.Duration, run func()) (stuck bool) {
	watcher := repeatUntil(limit, func(running context.Context) bool {
		if !s.waitsForLock(running, conn) {
			return false
		}
		late, cancel := context.WithTimeout(context.Background(), answerTimeout)
		defer cancel()
		_ = conn.PgConn().CancelRequest(late)
		return true
	})
	run()
	return watcher.stop() // or it would cancel the connection's next statement
}

// belong reports whether the key of each new row has the key of a row that is locked, as those of an owner have:
// then no other transaction can be inserting the same.
func belong(writes []driver.Write, same []driver.Same) bool {
	locked := map[any]bool{}
	for _, s := range same {
		for i := range s.Len() {
			if key, ok := s.Row(i)[0].(int64); ok && s.Lock {
				locked[key] = true
			}
		}
	}
	for _, w := range writes {
		for i := range w.Len() {
			if !slices.ContainsFunc(w.Row(i)[:w.Table.Key], func(part any) bool {
				key, ok := part.(int64)
				return ok && locked[key]
			}) {
				return false
			}
		}
	}
	return true
}

// isLockTimeout reports whether the time was up for which a lock is waited for.
func isLockTimeout(err error) bool {
	e := serverError(err)
	return e != nil && e.Code == lockNotAvailable
}

// enterWaiting waits until few enough wait for locks.
func (s *Store) enterWaiting(ctx context.Context) error {
	timer := time.NewTimer(s.options.BusyTimeout)
	defer timer.Stop()
	select {
	case s.waiters <- struct{}{}:
		return nil
	case <-ctx.Done():
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case <-timer.C:
		return &store.BusyError{Waited: s.options.BusyTimeout}
	}
}

// lockMilliseconds is a timeout as the setting takes it.
func lockMilliseconds(d time.Duration) int64 { return min(max(d.Milliseconds(), 1), math.MaxInt32) }

// lockTimeout bounds the waits for locks in a transaction.
func lockTimeout(d time.Duration) *pgsql.Statement {
	return &pgsql.Statement{Text: fmt.Sprintf("SET LOCAL lock_timeout = %d", lockMilliseconds(d))}
}

// begin returns the statements that begin the transaction. Its settings are one statement, because each costs the
// server more than all these calls. They bound the waits for locks, and the idle time: see idle.go.
func (g *guesser) begin(lockWait time.Duration) []*pgsql.Statement {
	settings := &pgsql.Statement{Args: []any{formatTimeout(lockWait), formatTimeout(g.idle.limit)}}
	switch {
	case g.isContended:
		settings.Text = setContendedSettings
	case g.isSlow:
		settings.Text = setSlowSettings
	default:
		settings.Text = setUsualSettings
		settings.Types = []driver.Type{driver.Text}
		settings.OnRow = func(row []any) { g.idle.limit = parseTimeout(row[0]) }
	}
	return []*pgsql.Statement{{Text: beginReadCommitted}, settings}
}

var (
	ownSettings = pgsql.PlannerSettings[pgsql.AllSettings].Set + ", pg_catalog.set_config('lock_timeout', $1::text, true)"

	setUsualSettings = "SELECT " + shortenIdleLimit("$2") + ", " + ownSettings
	setSlowSettings  = "SELECT " + setIdleLimit("$2") + ", " + ownSettings
)

// patient is the context of what must not be cut off while it is under way.
func patient(ctx context.Context) (context.Context, context.CancelFunc) {
	return remote.Patient(ctx, answerTimeout)
}

// errRolledBack says that the server answered COMMIT by ROLLBACK.
var errRolledBack = &store.UnavailableError{Reason: "not committed", Err: errors.New("postgres: the server answered COMMIT by ROLLBACK")}

// commit runs the statements and COMMIT, and lets the server answer for a while after the
// caller's context has ended. Then it tells others. That is one round trip, or two with a
// synchronous standby. After a long silence it is one more: see [idleTimer.checkSession].
func (s *Store) commit(
	ctx context.Context, conn *pgx.Conn, idle *idleTimer, statements []*pgsql.Statement, wal walWrite, told []string,
) (err error) {
	ctx, cancel := patient(ctx)
	defer cancel()
	if s.expectsStandby.Load() {
		err = s.commitSeparately(ctx, conn, idle, statements, wal)
	} else if err = idle.checkSession(ctx, conn); err == nil {
		var state sessionState
		err = s.commitInBatch(ctx, conn, append(statements, s.askState(&state)), &state)
	}
	if err == nil {
		s.tell(told)
	}
	return err
}

// commitWithoutStandby is [Store.commit] for a transaction whose server has just said that it has no standby.
func (s *Store) commitWithoutStandby(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, told []string) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	err := s.commitInBatch(ctx, conn, statements, &sessionState{})
	if err == nil {
		s.tell(told)
	}
	return err
}

func (s *Store) commitSeparately(
	ctx context.Context, conn *pgx.Conn, idle *idleTimer, statements []*pgsql.Statement, wal walWrite,
) error {
	defer rollback(conn)
	var state sessionState
	idle.restart()
	if err := (pgxSession{conn}).run(ctx, append(statements, s.askState(&state))...); err != nil {
		return lostConnection(err)
	}
	if err := idle.checkSession(ctx, conn); err != nil {
		return err
	}
	if !state.hasStandby {
		wal = noWAL
	}
	_, err := s.commitOnStandby(ctx, conn, state.server, string(wal)+"; COMMIT")
	return err
}

// commitInBatch sends COMMIT with the statements, which can fill in state.
func (s *Store) commitInBatch(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, state *sessionState) error {
	end := &pgsql.Statement{Text: "COMMIT"}
	err := pgxSession{conn}.run(ctx, append(statements, end)...)
	if end.Tag == "COMMIT" { // whatever became of the connection after that
		return s.confirm(ctx, conn, *state) // a batch does not show whether the wait for a standby was cancelled
	}
	return failedCommit(conn, end, err)
}

// failedCommit returns the error of a batch whose COMMIT, which is end, was not confirmed.
func failedCommit(conn *pgx.Conn, end *pgsql.Statement, err error) error {
	switch {
	case end.Tag != "":
		return errRolledBack
	case surelyNotCommitted(err):
		rollback(conn)
		return lostConnection(err)
	}
	return &unknownError{err}
}

// unknownError says that COMMIT was sent, and that its result was not seen.
type unknownError struct{ err error }

func (e *unknownError) Error() string { return e.err.Error() }
func (e *unknownError) Unwrap() error { return e.err }

func isUnknown(err error) bool {
	_, ok := errors.AsType[*unknownError](err)
	return ok
}

const rollbackTimeout = 5 * time.Second

// rollback ends the transaction. A connection on which that fails does not go back to the
// pool: Release looks at its state.
func rollback(conn *pgx.Conn) {
	if conn.IsClosed() || conn.PgConn().TxStatus() == 'I' {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
	defer cancel()
	_, _ = conn.Exec(ctx, "ROLLBACK")
}

// acquire takes a connection out of the pool, which may be the caller's, and small: it does
// not wait for ever. Give it back with [Store.release].
func (s *Store) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	wait, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	conn, err := s.acquirePrimary(wait, s.acquireAnswering)
	if err != nil {
		return nil, s.acquireError(ctx, err, started)
	}
	if err := s.checkConn(conn); err != nil {
		return nil, err
	}
	return conn, nil
}

// checkConn releases a connection that is unfit for a request.
func (s *Store) checkConn(conn *pgxpool.Conn) error {
	err := checkEncoding(conn.Conn())
	if err != nil {
		s.release(conn)
	}
	return err
}

// acquireError says why a caller has got no connection.
func (s *Store) acquireError(ctx context.Context, err error, started time.Time) error {
	switch {
	case s.calls.Closed():
		return store.ErrClosed
	case ctx.Err() != nil:
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case errors.Is(err, context.DeadlineExceeded):
		return &store.BusyError{Waited: time.Since(started), Err: err}
	}
	return wrap(explainParameter(err, s.pool.Config().ConnString()), time.Since(started))
}
