package recipe

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/stretchr/testify/require"
)

const (
	pause    = 11 * time.Minute // between two tries; it outlasts the default leases, timeouts and backoffs
	maxTries = 12               // to deliver a message, or to come to rest

	// triesAfterOmission is when a sender gives up, because its message may need one that is lost for good.
	triesAfterOmission = 2

	// triesDuringPause is when a sender puts a message aside, because it may need a job of a paused kind to end.
	triesDuringPause = 2
)

// A run plays the story of a recipe once.
type run struct {
	Recipe
	t    *testing.T
	name string

	database  database
	processes []*Process
	books     *Books
	seenJobs  sync.Map // the ids of the jobs that were delivered once

	fault          fault
	isRace         bool
	isAfterRestore bool
	lacksPublisher bool // processes start without their relay
	hasOmission    bool // a lost message never comes again

	pausedKinds []string
	mayPutAside bool       // a message that keeps failing waits until the kinds are resumed
	putAside    []delivery // those messages
}

// A delivery is a message with the time at which it was first sent.
type delivery struct {
	message Message
	sentAt  time.Time
}

// A fault hits one commit of a run. The zero value hits none.
type fault struct {
	kind    countersigntest.Fault
	commit  int64 // counted from 1
	commits atomic.Int64

	sparesFlows bool        // the commits of a worker with flows are not counted
	isSuspended atomic.Bool // such a worker is running
}

func (f *fault) hasHappened() bool { return f.commit > 0 && f.commits.Load() >= f.commit }

func (f *fault) kills() bool {
	return f.kind == countersigntest.KilledBefore || f.kind == countersigntest.KilledAfter
}

func (tr *trial) newRun(t *testing.T, name string) *run {
	return &run{Recipe: tr.Recipe, t: t, name: name, books: &Books{byKey: map[string]string{}}}
}

// runOnSQLite makes a run in a synctest bubble, where the library's own retries take no time.
func (tr *trial) runOnSQLite(name string, play func(*run)) {
	if tr.hasFoundAll() {
		return
	}
	if tr.emptyFile == nil {
		tr.emptyFile = newEmptyFile(tr.t, tr.Tables)
	}
	synctest.Test(tr.t, func(t *testing.T) {
		r := tr.newRun(t, name)
		r.database = newSQLite(t, tr.emptyFile, &r.fault)
		r.database.Set(Start)
		play(r)
		tr.check(r)
	})
}

// start adds a process. If the fault hits its start, it starts again.
func (r *run) start(deploy func(*Process) error) {
	hadFault := r.fault.hasHappened()
	p, err := r.newProcess(deploy)
	if r.fault.hasHappened() != hadFault {
		p, err = r.newProcess(deploy)
	}
	require.NoError(r.t, err, r.name)
	r.processes = append(r.processes, p)
}

func (r *run) stopAll() {
	r.database.Kill()
	r.processes = nil
}

// watch calls do, and reports whether the fault has hit it. A process that the fault has killed is replaced.
func (r *run) watch(do func() error) (wasHit bool, err error) {
	hadFault := r.fault.hasHappened()
	err = do()
	wasHit = r.fault.hasHappened() != hadFault
	if wasHit && r.fault.kills() {
		r.stopAll()
		r.start(r.Deploy)
	}
	return wasHit, err
}

func (r *run) play(steps ...Step) {
	for _, step := range steps {
		r.deliver(step)
		r.settle()
	}
}

// reach returns the time of a step, and moves the clock there unless that time has passed.
func (r *run) reach(step Step) time.Time {
	at := Start.Add(step.At)
	if at.After(r.database.Now()) {
		r.database.Set(at)
	}
	return at
}

// deliver delivers each message of a step twice. A message whose commit has failed gets no duplicate, because that
// would hide a snippet that acknowledges after a failure.
func (r *run) deliver(step Step) {
	sentAt := r.reach(step)
	for _, m := range step.Messages {
		if wasHit := r.send(m, sentAt, 0); !wasHit || r.fault.kind != countersigntest.Unavailable {
			r.send(m, sentAt, 1)
		}
	}
}

// send tries the processes round-robin, from an index on, until one has acknowledged or rejected the message.
func (r *run) send(m Message, sentAt time.Time, first int) (wasHit bool) {
	for try := 0; ; try++ {
		p := r.processes[(first+try)%len(r.processes)]
		isHit, err := r.watch(func() error { return m(r.t.Context(), p, sentAt) })
		wasHit = wasHit || isHit
		if err != nil && r.mayPutAside && try+1 == triesDuringPause {
			r.putAside = append(r.putAside, delivery{m, sentAt})
			return wasHit
		}
		if err == nil || r.hasOmission && try+1 == triesAfterOmission {
			return wasHit
		}
		require.Less(r.t, try, maxTries, "%s: a message keeps failing: %v", r.name, err)
		r.database.Advance(pause)
	}
}

// race plays a step with all deliveries and workers at once. The clock stands still meanwhile, so no lease ends.
func (r *run) race(step Step) {
	sentAt := r.reach(step)
	failed := make(chan Message, len(r.processes)*len(step.Messages))
	var senders sync.WaitGroup
	for _, p := range r.processes {
		for _, m := range step.Messages {
			senders.Go(func() {
				if m(r.t.Context(), p, sentAt) != nil {
					failed <- m
				}
			})
		}
	}
	_ = r.work() // settle does what is left
	senders.Wait()
	close(failed)
	for m := range failed {
		r.send(m, sentAt, 0)
	}
	r.database.Advance(pause)
	r.settle()
}

// settle lets the processes work, with pauses, until nothing is due and nothing fails.
func (r *run) settle() {
	for try := 0; ; try++ {
		wasHit, err := r.watch(r.work)
		if err == nil && !wasHit {
			return
		}
		require.Less(r.t, try, maxTries, "%s: the work does not end: %v", r.name, err)
		r.database.Advance(pause)
	}
}

// work calls [Process.work] of each process: concurrently in a race, and otherwise in their order.
func (r *run) work() error {
	errs := make([]error, len(r.processes))
	var workers sync.WaitGroup
	for i, p := range r.processes {
		workers.Go(func() { errs[i] = p.work(r.t.Context(), &r.fault) })
		if !r.isRace {
			workers.Wait()
		}
	}
	workers.Wait()
	return errors.Join(errs...)
}

// finish lets the last retries run.
func (r *run) finish() {
	r.database.Advance(time.Hour)
	r.settle()
}

// readState returns the entries of the recipe's Read and Rows.
func (r *run) readState() (entries []string) {
	p := r.processes[0]
	if r.Read != nil {
		state, err := r.Read(p)
		require.NoError(r.t, err, r.name)
		entries = append(entries, state...)
	}
	if r.Rows != "" {
		entries = append(entries, queryColumn(r.t, p.SQL, r.Rows)...)
	}
	return entries
}
