package runner

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/repeat"
)

type never struct{ err error }

func (e *never) Error() string { return fmt.Sprint(e.err) } // also of a nil pointer

func (e *never) Unwrap() error { return e.err }

// Never marks an error after which another attempt can't help. Never(nil) is nil.
func Never(err error) error {
	if err == nil {
		return nil
	}
	return &never{err}
}

// IsNever reports whether an error was marked by [Never].
func IsNever(err error) bool {
	_, marked := errors.AsType[*never](err)
	return marked
}

// Unmarked returns the error that [Never] has marked, or err itself.
func Unmarked(err error) error {
	if marked, ok := err.(*never); ok { //nolint:errorlint // the mark itself
		return marked.err
	}
	return err
}

// ErrRefusal matches the errors that once.Refuse has marked.
var ErrRefusal = errors.New("the handler has refused the message for good")

type notDone struct{ err error }

func (e *notDone) Error() string { return fmt.Sprint(e.err) }

func (e *notDone) Unwrap() error { return e.err }

// NotDone marks an error after which a call to another system has certainly had no effect. NotDone(nil) is nil.
func NotDone(err error) error {
	if err == nil {
		return nil
	}
	return &notDone{err}
}

// IsNotDone reports whether an error was marked by [NotDone].
func IsNotDone(err error) bool {
	_, marked := errors.AsType[*notDone](err)
	return marked
}

// WithoutNotDone returns the error that [NotDone] has marked, or err itself.
func WithoutNotDone(err error) error {
	if marked, ok := err.(*notDone); ok { //nolint:errorlint // the mark itself
		return marked.err
	}
	return err
}

// WithoutMarks returns the error inside the marks of [Never] and [NotDone], or err itself.
func WithoutMarks(err error) error { return WithoutNotDone(Unmarked(err)) }

// ErrAborted is the cause in a backend's error if a handler has ended its transaction, or has ignored a failure that ended it. The
// database is sound and the next run would end the same way, so the attempt counts.
var ErrAborted = errtext.New("the transaction was aborted")

// ErrReadOnly matches a store.ReadOnlyError, for the packages that can't import package store.
var ErrReadOnly = errors.New("the store is read-only")

// ErrUnconfirmed says that a result depends on a commit that a failover can still lose. A driver tells its caller with an error,
// because that passes through users' wrappers of a store.
var ErrUnconfirmed = errors.New("the synchronous standby has not confirmed the commit")

// The delays of a job whose function could not begin, or whose commit has found no space.
const (
	firstOutageDelay = time.Second
	maxOutageDelay   = 30 * time.Second
)

// ErrDiskFull is matched by a store.UnavailableError whose database has reported, by its result code, that it lacks
// space.
//
// It costs no attempt only if the user's function has returned nil in a transaction, and the store's own statement or
// commit has failed. Then nothing was done, but the small write that counts an attempt often still fits. An error of
// the function itself says nothing about the store: it can come from another database, from temporary space, or from
// a write that no disk would hold.
var ErrDiskFull = errors.New("the store's disk is full")

// IsOutage reports whether the error of a request says that the store or the server was unavailable. If that has kept a user's
// function from beginning, no attempt counts. A cancelled context is no outage: the handler may have ended it after a failure of its own.
func IsOutage(err error) bool {
	willPass := errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
	return willPass && !errors.Is(err, ErrAborted) && !errors.Is(err, context.Canceled)
}

// OutageDelay returns how long a claimed job waits after an outage. The delay doubles with each claim that has counted no attempt.
// The id takes up to half of it away, so that the jobs of one outage don't all come back together.
func OutageDelay(id string, epoch uint64, attempt int) time.Duration {
	uncounted := int(epoch) - attempt //nolint:gosec // an epoch counts claims
	delay := repeat.Delay(uncounted+1, firstOutageDelay, maxOutageDelay)
	const steps = 1_000
	share := time.Duration(crc32.ChecksumIEEE([]byte(id)) % steps)
	return max(delay-delay/2/steps*share, firstOutageDelay)
}
