package lease

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// defaultWarningPause is the least time between two warnings about the default concurrency of one job kind.
const defaultWarningPause = time.Hour

// defaultWarnings has the time of the last warning for each kind. It is safe for concurrent use, and the zero value is empty.
type defaultWarnings struct {
	mu       sync.Mutex
	warnedAt map[string]time.Time
}

func (w *defaultWarnings) isDue(kind string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.warnedAt[kind]) < defaultWarningPause {
		return false
	}
	txn.Put(&w.warnedAt, kind, time.Now())
	return true
}

// warn names the kinds whose due jobs wait for a concurrency that nobody has chosen, although the worker could run them. slots is how
// many jobs that worker is known to run at most. log can be nil.
func (w *defaultWarnings) warn(log *slog.Logger, req occurrence.ClaimOccurrences, slots int, full []search.FullTrigger) {
	for _, t := range full {
		// A worker frees a slot before the job's outcome is stored. So free slots prove nothing if its own leases could fill them all.
		couldRunMore := t.OwnLeases < max(slots, occurrence.DefaultConcurrency)
		if log == nil || !couldRunMore || !hasDefaultConcurrency(t.QueueTriggerRow, req) || !w.isDue(t.Trigger) {
			continue
		}
		option := "JobOptions.Concurrency"
		if jobstep.IsFlow(t.Trigger) {
			option = "flow.Options.Concurrency"
		}
		log.Warn(fmt.Sprintf("worker: jobs wait although this worker has free slots, because all workers together run only %d of a kind by default: set %s to a number or to occurrence.Unlimited",
			occurrence.DefaultConcurrency, option), "trigger", t.Trigger)
	}
}

func hasDefaultConcurrency(t schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, isDefined := req.Definitions[t.Trigger]
	isChosen := d.LiveLeases != 0 || t.Overrides().LiveLeases || jobqueue.TenantSettingsOf(t.WithoutOverrides()).LiveLeases != 0
	return isDefined && !isChosen && t.LiveLeases == occurrence.DefaultConcurrency
}
