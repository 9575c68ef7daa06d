package outbox

import (
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// raceForLease claims an owner whose lease has expired, while its late relay settles the only effect. At most one of
// them may succeed: otherwise an effect with a receipt is published again, or the settlement overwrites the new lease.
func raceForLease(t suite.T, h suite.Harness) {
	s := newScript(t, h)
	pool := s.DB.Pool()
	for round := range h.LimitRounds(20) {
		id := fmt.Sprint("round ", round, ":1")
		e := effect(id)
		s.commit(e.Kind, e)
		late := appliedAll(s.expect("a new owner can be claimed", onlyKind(e.Kind), id))
		s.DB.Clock.Pass(time.Hour)

		var taken []relay.Claimed
		var claimErr, settleErr error
		var wg sync.WaitGroup
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			req := relay.ClaimEffects{Relay: "rival", Kinds: []string{e.Kind}}
			taken, claimErr = session.RetryUntilDone(t.Context(), func() ([]relay.Claimed, error) { return pool(0).ClaimEffects(t.Context(), req) })
		})
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			_, settleErr = session.RetryUntilDone(t.Context(), func() (relay.Settled, error) { return pool(1).SettleEffects(t.Context(), late) })
		})
		wg.Wait()
		isLost := model.Is[*relay.LeaseLostError](settleErr)
		if claimErr != nil || (settleErr != nil && !isLost) || isLost != (len(taken) > 0) {
			t.Fatalf("either the claim or the late settlement must get the owner. The claim returned %+v, %v, and the settlement %v",
				taken, claimErr, settleErr)
		}
		for _, claimed := range taken {
			s.settle(appliedAll(claimed))
		}
	}
}
