package workers

import (
	"time"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
)

// expireLease ends what a worker holds of a job: its lease, or its place after a cancellation.
func expireLease(item queuerules.Item, worker string, now time.Time) (_ queuerules.Item, changed bool) {
	switch {
	case item.Worker != worker:
		return item, false
	case item.HeldUntil.After(now):
		item.HeldUntil = time.Time{}
		return item, true
	case item.State == occurrence.InProgress && item.LeaseUntil.After(now):
		item.LeaseUntil = now
		return item, true
	}
	return item, false
}
