package events

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/stretchr/testify/assert"
)

// A request can get the receipt of another request in the same transaction. It must be a copy,
// because the other request's caller may have changed its memory.
func TestHitsOfAGroupShareNoMemory(t *testing.T) {
	effect := receipt.Effect{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: "shop", Name: "eu"}, Occurrence: "o", Effect: "e"}}
	response, reason := []byte(`"first"`), []string{"first"}
	first := &appendRequest{record: &receipt.RecordEffect{Effect: effect, Response: response, Reasons: reason}}
	second := &appendRequest{record: &receipt.RecordEffect{Effect: effect, Response: []byte(`"second"`)}}
	found := receiptrules.Found{}
	first.decide(found, nil, time.Time{}, time.UnixMicro(1))
	second.decide(found, nil, time.Time{}, time.UnixMicro(1))
	assert.True(t, first.Writes())
	assert.False(t, second.Writes())
	clear(response)
	reason[0] = "changed"
	assert.Equal(t, `"first"`, string(second.plan.Receipt.Response))
	assert.Equal(t, []string{"first"}, second.plan.Receipt.Reasons)
}

// Whatever a sequence is called, a notice of its appends wakes those who wait for them.
func TestNoticeWakesThoseWhoWait(t *testing.T) {
	s := &txn.Shared{}
	for _, name := range []string{"orders", "a b", "a\x1fb"} {
		q := eventlog.Sequence{Namespace: countersign.Namespace{EventStore: "a", Name: "b"}, Name: name}
		woken, leave := s.Signals.Listen(notice(q))
		s.Heard(notice(q))
		select {
		case <-woken:
		default:
			t.Errorf("nobody was woken for %q", name)
		}
		leave()
	}
}
