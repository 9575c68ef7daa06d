package runner

import (
	"context"
	"hash/maphash"
	"sync"
	"time"

	"github.com/countersign/countersign"
)

// maxOwnNames is how many causes and ids an [OwnWork] remembers. They take a few megabytes.
const maxOwnNames = 100_000

// OwnWork remembers the work that the inside jobs of a [Drain] have made, so that it earns no further tick. The zero
// value is ready for use, and is safe for concurrent use.
//
// A job's cause usually says that another job or a publication has recorded it. But once.Do and WithCause replace that
// cause, and the job then looks like one of a request. So the handler of an inside job gets the OwnWork in its context,
// and the store notes there what is recorded with that context:
//
//   - A job is remembered by its cause. One without a cause is remembered by its id, because the jobs of requests can
//     lack a cause too.
//   - An outbox message is remembered by its id, because a relay doesn't learn its cause. Its publisher gets the
//     OwnWork in turn.
//
// The store notes work before it commits, so no claim can come first.
//
// Nothing is forgotten, because a forgotten job could keep the drain open for ever. Beyond [maxOwnNames], only the kind
// of further work is remembered, and all work of that kind counts as the drain's own. At worst, that leaves a tick to
// the next call.
type OwnWork struct {
	mu    sync.Mutex
	names map[uint64]struct{} // hashes, because a cause can be long
	kinds map[TaskKind]struct{}
}

// A TaskKind is a kind of jobs or of outbox messages, or the name of an observer.
type TaskKind struct {
	Name       string
	IsMessage  bool
	IsObserver bool
}

// A workName is what an [OwnWork] remembers: either a cause, or a kind and an id.
type workName struct {
	cause countersign.Subject
	kind  TaskKind
	owner string // of a message, whose id is unique only for that owner
	id    string
}

var workSeed = maphash.MakeSeed()

type ownWorkKey struct{}

// WithOwnWork returns the context for a handler whose work is noted in w. It is a context value because it must cross
// the user's function on its way to the store.
func WithOwnWork(ctx context.Context, w *OwnWork) context.Context {
	return context.WithValue(ctx, ownWorkKey{}, w)
}

// OwnWorkOf returns what [WithOwnWork] has set, or nil.
func OwnWorkOf(ctx context.Context) *OwnWork {
	w, _ := ctx.Value(ownWorkKey{}).(*OwnWork)
	return w
}

// NoteJob remembers a job that is about to be recorded. id is its idempotency id. It does nothing if w is nil.
func (w *OwnWork) NoteJob(cause countersign.Subject, kind, id string) {
	if w != nil && !isJobOrEffect(cause) {
		w.add(TaskKind{Name: kind}, nameOfJob(cause, kind, id))
	}
}

// HasJob reports whether a job's cause is another job or a publication, or whether the job was noted.
func (w *OwnWork) HasJob(cause countersign.Subject, kind, id string) bool {
	return isJobOrEffect(cause) || w.has(TaskKind{Name: kind}, nameOfJob(cause, kind, id))
}

// NoteMessage remembers an outbox message or an owner's effect that is about to be stored. It does nothing if w is nil.
func (w *OwnWork) NoteMessage(kind, owner, id string) {
	if w != nil {
		name := nameOfMessage(kind, owner, id)
		w.add(name.kind, name)
	}
}

// HasMessage reports whether a message was noted.
func (w *OwnWork) HasMessage(kind, owner, id string) bool {
	name := nameOfMessage(kind, owner, id)
	return w.has(name.kind, name)
}

func isJobOrEffect(cause countersign.Subject) bool {
	kind, _, _ := cause.Parse() // a text of the application has no kind
	return kind == countersign.JobSubject || kind == countersign.EffectSubject
}

func nameOfJob(cause countersign.Subject, kind, id string) workName {
	if cause != "" {
		return workName{cause: cause}
	}
	return workName{kind: TaskKind{Name: kind}, id: id}
}

func nameOfMessage(kind, owner, id string) workName {
	return workName{kind: TaskKind{Name: kind, IsMessage: true}, owner: owner, id: id}
}

func (w *OwnWork) add(kind TaskKind, name workName) {
	hash := maphash.Comparable(workSeed, name)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.names == nil {
		w.names = map[uint64]struct{}{}
		w.kinds = map[TaskKind]struct{}{}
	}
	if len(w.names) < maxOwnNames {
		w.names[hash] = struct{}{}
	} else if _, isKnown := w.names[hash]; !isKnown {
		w.kinds[kind] = struct{}{}
	}
}

func (w *OwnWork) has(kind TaskKind, name workName) bool {
	hash := maphash.Comparable(workSeed, name)
	w.mu.Lock()
	defer w.mu.Unlock()
	_, hasName := w.names[hash]
	_, hasKind := w.kinds[kind]
	return hasName || hasKind
}

const (
	// claimGap is how long a busy worker can take from the end of its last job to its next claim.
	claimGap = 100 * time.Millisecond

	// maxWaitingGap is above the gaps of the rate limits that a drain always waits for. A job that has waited through a
	// longer gap has not kept the drain open: it has only begun because other work did.
	maxWaitingGap = 2 * time.Second
)

// A Streak counts the minutes for which certain jobs have kept a [Drain] open without a break. The zero value is ready
// for use, and is safe for concurrent use.
//
// A gap between two jobs is no break in these cases:
//
//   - The gap is at most [claimGap].
//   - The gap is at most [maxWaitingGap], and the second job was already due when the first one ended.
//   - The drain has waited for the second job on purpose: see [Streak.Wait].
type Streak struct {
	mu      sync.Mutex
	running int       // jobs
	since   time.Time // the end of the latest break
	until   time.Time // the latest end of a job or a wait; that of a wait can be in the future
	earlier int       // the minutes before the latest break
}

// Join adds the jobs of a claim that began at askedAt. waited is how long the oldest of them had been due. Call
// [Streak.Leave] for each job.
func (s *Streak) Join(jobs int, askedAt time.Time, waited time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.restartAfterBreak(askedAt, waited)
	s.running += jobs
}

// Leave says that a job has ended.
func (s *Streak) Leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	s.extend(time.Now())
}

// Wait says that the drain stays open for a due job that can only begin after a pause.
func (s *Streak) Wait(pause time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.restartAfterBreak(now, maxWaitingGap)
	s.extend(now.Add(pause))
}

// Minutes returns how many whole minutes have passed without a break. The count never falls.
func (s *Streak) Minutes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := time.Now()
	if s.running == 0 && s.until.Before(end) {
		end = s.until
	}
	return s.earlier + int(end.Sub(s.since)/time.Minute)
}

// restartAfterBreak drops the incomplete minute if the gap before next was a break. The caller holds s.mu.
func (s *Streak) restartAfterBreak(next time.Time, waited time.Duration) {
	longestGap := max(claimGap, min(waited, maxWaitingGap))
	if s.running > 0 || next.Sub(s.until) <= longestGap {
		return
	}
	s.earlier += int(s.until.Sub(s.since) / time.Minute)
	s.since = time.Now()
	s.until = s.since
}

// extend moves s.until forward. The caller holds s.mu.
func (s *Streak) extend(until time.Time) {
	if until.After(s.until) {
		s.until = until
	}
}
