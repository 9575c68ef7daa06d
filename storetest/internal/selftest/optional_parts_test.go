package selftest

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var (
	ownersAndRelay = struct {
		Closer
		Owners
		Outbox
	}{}
	ownersAndEvents = struct {
		Closer
		Owners
		Events
	}{}
)

func TestOnlyAnAdapterMayIgnoreSuspects(t *testing.T) {
	const notProved = "Not proved: that an effect which kills its relay uses up only its own attempts"
	assert.Contains(t, summaryOf(t, narrowTo(ignoresSuspects, ownersAndRelay), inSuspects), notProved)
	assert.Empty(t, summaryOf(t, narrowTo(fault{}, ownersAndRelay), inSuspects))
	assert.True(t, caseNamed(t, inSuspects).Try(t.Context(), ignoresSuspects.harness()).Failed(), "it has a driver")

	inPart := returns(func(_ *broken, r relay.ClaimEffects, res *[]relay.Claimed, _ *error) {
		if r.SeparateSuspects && len(*res) == 1 {
			*res = append(*res, (*res)[0])
		}
	})
	assert.True(t, caseNamed(t, inSuspects).Try(t.Context(), narrowTo(inPart, ownersAndRelay)).Failed())
}

func TestOnlyAnAdapterWithoutProjectionsMayRefuseTheFeed(t *testing.T) {
	const inKeptFeed = "projections/feed_belongs_to_the_store"
	readFeed := func(err error) fault {
		return instead(func(_ context.Context, _ *broken, r eventlog.ReadEvents, next func(eventlog.ReadEvents) (any, error)) (any, error) {
			if r.Sequence == projection.Feed() {
				return eventlog.Page{End: true}, err
			}
			return next(r)
		})
	}
	refused := readFeed(&store.UnsupportedError{Capability: "the feed"})
	assert.Contains(t, summaryOf(t, narrowTo(refused, ownersAndEvents), inFeed, inKeptFeed), "Not proved: that the feed has every owner")

	emptyTail := shows(func(tail *eventlog.Tail) { *tail = eventlog.Tail{} })
	for name, h := range map[string]suite.Harness{
		"with projections":   refused.harness(),
		"with empty pages":   narrowTo(readFeed(nil), ownersAndEvents),
		"with an empty tail": narrowTo(refused.and(emptyTail), ownersAndEvents),
	} {
		assert.True(t, caseNamed(t, inKeptFeed).Try(t.Context(), h).Failed(), name)
	}
}

// Without occurrence.Operations, the suite keeps the limits of a queue itself. It must forget them with the namespace.
func TestDroppedQueueLosesTheLimitsOfItsStandIn(t *testing.T) {
	eventsAndJobs := struct {
		Closer
		Events
		Triggers
		Queue
	}{}
	assert.Empty(t, caseNamed(t, "values/sequences_are_kept_apart").Try(t.Context(), narrowTo(fault{}, eventsAndJobs)).Failures)
}

func TestSettlementThatIsNotAtomicIsFoundInEveryRun(t *testing.T) {
	for name, f := range map[string]fault{"two commits": settlesInTwoCommits, "hidden failure": hidesFailedSettlements} {
		assert.True(t, caseNamed(t, inCancelledRelays).Try(t.Context(), narrowTo(f, ownersAndRelay)).Failed(), name)
	}
}

func TestSummaryOffersTheRelayWithoutASender(t *testing.T) {
	h := narrowTo(fault{}, ownersAndRelay)
	h.Rounds = 1
	h.Wire = false
	v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, catalogue.Cases()) })
	assert.Empty(t, v.Failures)
	text := strings.Join(v.Log, "\n")
	assert.Contains(t, text, "You can use it with: durable (owners), relay (the effects of owners).")
	assert.Contains(t, text, "For relay (outbox messages of relay.Send), implement relay.Sender.")
}
