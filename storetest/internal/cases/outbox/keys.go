package outbox

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// sendRelayKeys leases and parks for owners and effects whose ids differ as little as possible. A lease or a parked
// effect must hide none of its twins.
func sendRelayKeys(t suite.T, h suite.Harness) {
	s := newScript(t, h)
	sendOwnerTwins(s)
	sendEffectTwins(s)
}

// sendOwnerTwins gives twin owners an effect with the same id. It then takes one owner after another through a lease,
// and parks its effect, while the twins that have had their turn keep theirs parked.
func sendOwnerTwins(s *script) {
	s.Helper()
	owners := sample.TwinsOf("own", durable.MaxOwnerBytes)
	slices.Reverse(owners) // the one that is nearest to all others comes first
	for _, owner := range owners {
		e := effect("k:1")
		e.Kind = owner
		s.commit(owner, e)
	}
	var claims []relay.Claimed
	var ids []string
	for _, owner := range owners {
		s.DB.Clock.Pass(time.Millisecond) // so that the epochs differ
		claimed := s.expect("the lease of one owner holds no other", onlyKind(owner), "k:1")
		if claimed.Owner != owner || slices.Contains(ids, claimed.Publications[0].ID) {
			s.Fatalf("want the owner %q, and a publication id that no other owner has; got %+v", owner, claimed)
		}
		claims = append(claims, claimed)
		ids = append(ids, claimed.Publications[0].ID)
	}
	s.expect("each owner has its own lease", relay.ClaimEffects{})
	for _, claimed := range claims {
		s.settle(relay.SettleEffects{Lease: claimed.Lease})
	}
	for _, owner := range owners {
		s.park(s.expect("an effect that is parked hides none of another owner", onlyKind(owner), "k:1"))
	}
	s.expect("each owner has its own parked effects", relay.ClaimEffects{})
}

// sendEffectTwins parks the twin effects of one owner, one after another.
func sendEffectTwins(s *script) {
	s.Helper()
	for _, id := range slices.Backward(sample.TwinsOf("nam", countersign.MaxIdentityBytes)) {
		s.commit("twin effects", effect(id))
		s.park(s.expect("an effect that is parked hides no other", relay.ClaimEffects{}, id))
	}
	s.expect("each parked effect stays parked", relay.ClaimEffects{})
}
