// Package failurelog is the stored format of the recent failures of a job.
//
// A log is a JSON array inside the job's column acts. Claims and counts read that column for many jobs, so a log is small, and stays
// text until somebody adds to it or shows it.
//
// A failure writes the job's row anyway, so a success pays nothing for the log. A job that is completed or cancelled
// drops it, because its errors can quote the payload.
package failurelog

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/repeat"
)

// The limits of a log. The oldest failures make room for a new one.
const (
	MaxFailures   = 10
	MaxErrorBytes = 512

	// maxBytes is what a whole log should fit. It always has its latest failure.
	maxBytes = 4 << 10

	// shorterBy is the step by which the earlier errors of a log are shortened until it fits.
	shorterBy = 64
)

// LostLease is the error of an attempt whose worker has never said how it has ended.
const LostLease = "lease ended: its worker has died, or could not reach the store"

// A Log has the recent failures of a job, the oldest first. The empty log has none.
type Log string

// A Failure is one attempt that has failed, or several in a row with the same error.
type Failure struct {
	Error string    `json:"error"`
	At    time.Time `json:"at"` // of the last of them

	// Repeats is how many attempts came after the first one, which has failed at FirstAt. Both are zero for a single attempt.
	Repeats int       `json:"repeats,omitzero"`
	FirstAt time.Time `json:"first_at,omitzero"`

	// LostEpoch is set if the attempts have lost their leases. It is the epoch of the last of them.
	LostEpoch uint64 `json:"lost_epoch,omitzero"`
}

// isLike reports whether two failures count as one. The error of a handler is no lost lease, even if it has the same text.
func (f Failure) isLike(other Failure) bool {
	return f.Error == other.Error && (f.LostEpoch > 0) == (other.LostEpoch > 0)
}

// Shorten returns an error as a log has it.
func Shorten(text string) string { return repeat.ErrorText(text, MaxErrorBytes) }

// Failures returns the failures of a log. A damaged log has none.
func (l Log) Failures() []Failure {
	var all []Failure
	if l == "" || json.Unmarshal([]byte(l), &all) != nil {
		return nil
	}
	return all
}

// With returns the log after one more failure.
func (l Log) With(text string, now time.Time) Log {
	return l.with(Failure{Error: Shorten(text), At: now})
}

// WithLostLease returns the log after the attempt of an epoch has lost its lease.
func (l Log) WithLostLease(epoch uint64, at time.Time) Log {
	return l.with(Failure{Error: LostLease, At: at, LostEpoch: epoch})
}

// LastLoss returns the latest failure if that is a lost lease, and otherwise the zero Failure.
func (l Log) LastLoss() Failure {
	if !strings.Contains(string(l), LostLease) { // lists ask for many jobs, and few have lost a lease
		return Failure{}
	}
	all := l.Failures()
	if len(all) == 0 || all[len(all)-1].LostEpoch == 0 {
		return Failure{}
	}
	return all[len(all)-1]
}

// EndsWithLosses reports whether the latest two failures are lost leases.
func (l Log) EndsWithLosses() bool { return l.LastLoss().Repeats > 0 }

func (l Log) with(next Failure) Log {
	all := l.Failures()
	if last := len(all) - 1; last >= 0 && all[last].isLike(next) {
		next.Repeats = all[last].Repeats + 1
		next.FirstAt = all[last].FirstAt
		if next.Repeats == 1 {
			next.FirstAt = all[last].At
		}
		all = all[:last]
	}
	all = append(all, next)
	all = all[max(len(all)-MaxFailures, 0):]
	return fit(all)
}

// fit returns a log of at most maxBytes. It shortens the earlier errors, and drops failures only if that is not enough, as when the
// errors consist of control characters. The latest error stays whole, because the next one is compared with it.
func fit(all []Failure) Log {
	log := encode(all)
	for limit := MaxErrorBytes - shorterBy; len(log) > maxBytes && limit > 0; limit -= shorterBy {
		for i := range all[:len(all)-1] {
			all[i].Error = repeat.ErrorText(all[i].Error, limit)
		}
		log = encode(all)
	}
	for len(log) > maxBytes && len(all) > 1 {
		all = all[1:]
		log = encode(all)
	}
	return log
}

func encode(all []Failure) Log { return Log(Marshal(all)) }

// Marshal is [json.Marshal] for texts and times, which can always be encoded. It leaves <, > and & as they are: their escapes take six
// bytes each, and errors often quote HTML. Use it also for a value that contains a log, because json.Marshal would escape that again.
func Marshal(v any) []byte {
	encoded, _ := jsonvalue.Marshal(v)
	return encoded
}

// MarshalJSON implements [json.Marshaler].
func (l Log) MarshalJSON() ([]byte, error) {
	if l == "" {
		return []byte("[]"), nil
	}
	return []byte(l), nil
}

// UnmarshalJSON implements [json.Unmarshaler].
func (l *Log) UnmarshalJSON(encoded []byte) error {
	*l = Log(encoded)
	return nil
}
