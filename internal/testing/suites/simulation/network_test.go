package simulation

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/lengths"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A fate is what becomes of a call.
type fate int

const (
	carriedOut    fate = iota
	requestLost        // and the caller knows that nothing was written
	commitLost         // nothing is written, and the caller does not know
	replyLost          // everything is written, and the caller does not know
	deadlocked         // the body runs twice
	paused             // for so long that others take over
	processKilled      // before it was carried out
	killedAfter        // it was carried out, and nobody learns of it
)

var fateNames = []string{"", "request lost", "commit lost", "reply lost", "deadlock", "pause", "killed before", "killed after"}

// draw returns the fate of the next call.
func draw(r *rand.Rand, reads bool) fate {
	n := r.IntN(200)
	switch {
	case n >= 40:
		return carriedOut
	case reads:
		return []fate{requestLost, paused, carriedOut, carriedOut}[n%4]
	case n < 3:
		return processKilled
	case n < 6:
		return killedAfter
	case n < 12:
		return paused
	}
	return []fate{requestLost, commitLost, replyLost, deadlocked}[n%4]
}

// A network is the driver of one process. It is where everything goes wrong.
type network struct {
	driver.Driver // of the database
	world         *world
	isSpared      bool // its requests only take time

	mu   sync.Mutex
	dead bool
}

const (
	latency = time.Millisecond // at most
	pause   = 3 * time.Second  // longer than the lease of an observer
)

// A caller is a part of a process. The context names it, and each of its requests has its own
// luck: so what happens to it does not depend on which of two goroutines runs first.
type caller struct {
	name string

	mu   sync.Mutex
	sent map[string]uint64 // how many requests, by what they ask for
}

// luck returns what decides on the next request for what.
func (c *caller) luck(seed uint64, what string) *rand.Rand {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent[what]++
	h := fnv.New64()
	_, _ = io.WriteString(h, c.name+what+strconv.FormatUint(c.sent[what], 10))
	return rand.New(rand.NewPCG(seed, h.Sum64()))
}

type callerKey struct{}

func (w *world) named(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, callerKey{}, &caller{name: name, sent: map[string]uint64{}})
}

var errLost = errors.New("simulation: lost")

// step waits until a request has reached the database, and returns its fate. It is what makes
// time go on, and no two requests arrive at the same time.
func (n *network) step(ctx context.Context, what, queries string) (fate, error) {
	if n.isDead() {
		return 0, store.ErrClosed
	}
	c, isNamed := ctx.Value(callerKey{}).(*caller)
	if !isNamed { // the engine waits for a busy owner in the background
		c = &caller{name: fmt.Sprint("background ", n.world.steps.Load()), sent: map[string]uint64{}}
	}
	luck := c.luck(n.world.seed, what+queries)
	f, wait := draw(luck, what == "read"), time.Duration(1+luck.Int64N(int64(latency)))
	if n.world.calm.Load() || n.isSpared {
		f = carriedOut
	}
	if f == paused {
		wait += pause
	}
	time.Sleep(wait)
	if steps := n.world.steps.Add(1); steps == n.world.mostSteps() {
		n.world.fail("the messages are still not handled after %d steps", steps)
		n.world.giveUp()
	}
	if n.world.print != nil {
		n.world.show("%s %s %s", c.name, what, fateNames[f])
	}
	if f == processKilled || f == killedAfter {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.dead = true
	}
	return f, nil
}

func (n *network) isDead() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dead
}

func (n *network) Writable(ctx context.Context) error {
	if n.isDead() {
		return store.ErrClosed
	}
	return n.Driver.Writable(ctx)
}

func (n *network) Read(ctx context.Context, reads ...*driver.Read) error {
	queries := make([]byte, 0, 256)
	for _, r := range reads {
		if queries = append(queries, r.Table.Name...); r.Index != nil {
			queries = append(queries, r.Index.Name...)
		}
	}
	f, err := n.step(ctx, "read", string(queries))
	if err != nil {
		return err
	}
	if f == requestLost {
		return &store.UnavailableError{Reason: "the connection was lost", Err: errLost}
	}
	err = n.Driver.Read(ctx, reads...)
	for _, r := range reads {
		if n.world.fault == overlooksMessages && n.isSpared && r.Table.Name == "outbox" {
			r.Found.Values = nil
		}
		if r.Table.Name == "new_jobs" {
			narrowNewJobs(r, n.world.fault)
		}
	}
	return err
}

func (n *network) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	f, err := n.step(ctx, "write", "")
	if err != nil {
		return err
	}
	switch f {
	case processKilled:
		return store.ErrClosed
	case requestLost:
		return &store.UnavailableError{Reason: "the connection was lost", Err: errLost}
	case commitLost, deadlocked:
		if err := n.attempt(ctx, body, true); !errors.Is(err, errLost) {
			return err
		}
		if f == commitLost {
			if n.world.fault == unknownIsRetryable {
				return &store.UnavailableError{Reason: "the connection was lost", Err: errLost}
			}
			if n.world.fault == unknownIsSuccess {
				return nil
			}
			return &driver.UnknownOutcomeError{Err: errLost}
		}
	}
	err = n.attempt(ctx, body, false)
	if err != nil {
		return err
	}
	switch {
	case f == killedAfter:
		return store.ErrClosed
	case f == replyLost && n.world.fault == repeatsUnknown:
		return n.attempt(ctx, body, false)
	case f == replyLost && n.world.fault == unknownIsRetryable:
		return &store.UnavailableError{Reason: "the connection was lost", Err: errLost}
	case f == replyLost:
		return &driver.UnknownOutcomeError{Err: errLost}
	}
	return nil
}

// errGuessFailed rolls back what a guess has written in part.
var errGuessFailed = errors.New("simulation: the guess was wrong")

// attempt runs body in a transaction, and rolls it back in the end if it is lost.
func (n *network) attempt(ctx context.Context, body func(context.Context, driver.Tx) error, lost bool) error {
	for guesses := true; ; guesses = false {
		t := &transaction{guesses: guesses, fault: n.world.fault}
		err := n.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
			t.Tx = tx
			err := body(ctx, t)
			if err == nil && lost {
				return errLost
			}
			return err
		})
		if err == nil {
			for _, change := range t.userWrites {
				change()
			}
			n.world.announce(t.notices)
		}
		if err == nil && t.wroteJobs {
			n.world.checkCommit()
		}
		if !errors.Is(err, errGuessFailed) {
			return err
		}
	}
}

// checkCommit is called after each commit that writes jobs.
func (w *world) checkCommit() {
	switch {
	case w.hasLimits():
		w.checkLimits()
	case w.historyOfItsOwn() == nil:
		w.checkJobs()
		w.checkTypedJobs()
	}
}

// A transaction can guess, as that of a server.
type transaction struct {
	driver.Tx
	guesses   bool
	fault     fault
	wroteJobs bool
	notices   []string

	userWrites []func() // see [userTx.write]
}

func (t *transaction) Now(ctx context.Context) (time.Time, error) {
	if t.fault == usesOwnClock {
		return time.Now(), nil
	}
	return t.Tx.Now(ctx)
}

// lostTables are the tables that a fault does not write.
var lostTables = map[fault]string{losesEffects: "outbox", forgetsJobs: "occurrence_ids", forgetsKeys: "unique_keys", keepsNewJobs: "new_jobs"}

func (t *transaction) Read(ctx context.Context, reads ...*driver.Read) error {
	err := t.Tx.Read(ctx, reads...)
	for _, r := range reads {
		if t.fault == forgetsRecords && !r.Lock && r.Table.Name == "inbox" || t.fault == forgetsReceipts && r.Table.Name == "effect_receipts" {
			r.Found.Values = nil
		}
		if t.fault == forgetsWorkers && areWorkers(r.Table, r.Found) {
			r.Found.Values = nil
		}
		if t.fault == forgetsPlaces && r.Table.Name == "limit_keys" || t.fault == forgetsPause && !r.Lock && arePauses(r) {
			r.Found.Values = nil
		}
		if t.fault == reordersMessages && r.Table.Name == "outbox" {
			reverseMessages(r)
		}
		if t.fault == losesLeaseCount && r.Index != nil && r.Index.Name == "occurrences_agenda" && (r.Descending || r.Limit == 0) {
			r.Found.Values = nil
		}
	}
	return err
}

func (t *transaction) Write(ctx context.Context, writes ...driver.Write) error {
	if err := lengths.Check(writes...); err != nil {
		panic(err) // the library could repeat a request that has failed, or give it up
	}
	for i, w := range writes {
		if (t.fault == overwrites || t.fault == forgetsPlaces && w.Table.Name == "limit_keys") && w.Kind == driver.Insert {
			writes[i].Change = &driver.Change{Kind: driver.Put, Table: w.Table}
		}
		if t.fault == forgetsTokens && w.Table.Name == "queue_triggers" && w.Kind == driver.Update {
			writes[i].Rows = driver.Rows{}
		}
		if t.fault == forgetsWorkers && areWorkers(w.Table, w.Rows) && w.Kind == driver.Insert {
			writes[i].Change = &driver.Change{Kind: driver.Put, Table: w.Table}
		}
		if t.fault == forgetsStreams && areWorkers(w.Table, w.Rows) && w.Kind == driver.Put {
			writes[i].Rows = driver.Rows{}
		}
		t.wroteJobs = t.wroteJobs || w.Table.Name == "occurrences" && w.Len() > 0
		if lostTables[t.fault] == w.Table.Name || t.fault == losesMoves && w.Kind == driver.Update && w.Len() > 0 && w.Values[0].(int64)%2 == 0 {
			writes[i].Rows = driver.Rows{}
		}
	}
	return t.Tx.Write(ctx, writes...)
}

// keepValues makes the updates of a stored row keep the values that it has in the columns which are not compared.
func keepValues(s driver.Same, stored []any, writes []driver.Write) {
	for _, w := range writes {
		for i := 0; w.Table == s.Table && w.Kind == driver.Update && i < w.Len(); i++ {
			given := w.Row(i)
			for j, c := range w.Set {
				if c >= s.Compared && stored[c] != nil && slices.Equal(given[:s.Table.Key], stored[:s.Table.Key]) {
					given[s.Table.Key+j] = stored[c]
				}
			}
		}
	}
}

func (*transaction) GuessesLoosely() bool { return true }

func (t *transaction) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !t.guesses {
		return false, nil
	}
	for _, s := range same {
		read := driver.Read{Query: &driver.Query{Table: s.Table, Equal: s.Table.Key}, LookUps: driver.Rows{Width: s.Table.Key}}
		for i := range s.Len() {
			read.LookUps.Values = append(read.LookUps.Values, s.Row(i)[:s.Table.Key]...)
		}
		if err := t.Tx.Read(ctx, &read); err != nil {
			return false, err
		}
		expected := slices.Clone(s.Values)
		for i := 0; s.Compared > 0 && i < read.Found.Len(); i++ {
			copy(expected[i*s.Width+s.Compared:], read.Found.Row(i)[s.Compared:])
			keepValues(s, read.Found.Row(i), writes)
		}
		if t.fault != believesGuesses && !slices.Equal(read.Found.Values, expected) {
			return false, nil
		}
	}
	if err := t.Write(ctx, writes...); err != nil {
		return false, errors.Join(errGuessFailed, err)
	}
	return true, nil
}
