package runner

import (
	"context"
	"hash/maphash"
	"sync"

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
