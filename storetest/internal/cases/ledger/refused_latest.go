package ledger

import (
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// keepLatestRefusal checks the record by which monitors find a new refusal among many old ones.
func keepLatestRefusal(l letterTest) {
	list := func() []deadletter.LatestRefusal {
		refusals, _, err := l.consumer.ListLatestRefusals(l.Context(), deadletter.Page{Limit: ack.DefaultPageLimit})
		l.must("ListLatestRefusals", err)
		return refusals
	}
	rivals := []*session.Handle{l.operator, l.db.Handle()}
	// The rivals create the record, and then replace it. The last round has a record of its own.
	for _, why := range []ack.Refusal{ack.Malformed, ack.Malformed, ack.Exhausted} {
		refusedAt := l.db.Clock.Now()
		errs := make([]error, len(rivals))
		var done sync.WaitGroup
		for i, db := range rivals {
			req := ack.AdmitDelivery{Key: fmt.Sprint("orders:", i), Delivery: "d", Malformed: "no amount", Refusal: why}
			done.Go(func() {
				defer suite.FailOnPanic(l)
				_, errs[i] = db.AdmitDelivery(l.Context(), req)
			})
		}
		done.Wait()
		for _, err := range errs {
			l.must("AdmitDelivery", err)
		}
		l.db.Clock.Pass(deadletter.RefusalShownFor - time.Hour)
		l.prune(retention.Policy{Answers: time.Hour})
		got := list()
		if len(got) != 1 || got[0].Consumer != "orders" || got[0].Refusal != string(why) || got[0].At.Sub(refusedAt).Abs() > time.Second {
			l.Fatalf("want one refusal of the consumer orders at %v, got %+v", refusedAt, got)
		}
	}
	l.db.Clock.Pass(2 * time.Hour)
	l.prune(retention.Policy{Answers: time.Hour})
	if got := list(); len(got) > 0 {
		l.Errorf("pruning has left %+v", got)
	}
}
