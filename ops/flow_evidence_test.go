package ops_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type bankTransfer struct {
	ID    string
	Cents int
}

const wholeTransfer = `{"ID":"tr_1","Cents":1900}`

// A payout is a flow whose transfer is in doubt. It books the transfer and waits, and its undo refunds the transfer.
type payout struct {
	*flowShop
	subject          countersign.Subject
	booked, refunded []int
}

func newPayout(t *testing.T, lookUp func(context.Context, string) (bankTransfer, bool, error)) *payout {
	p := &payout{}
	send := func(context.Context, string) (bankTransfer, error) {
		return bankTransfer{}, errors.New("connection reset")
	}
	refund := flow.Undo(func(_ context.Context, _ string, paid bankTransfer) error {
		p.refunded = append(p.refunded, paid.Cents)
		return nil
	}, nil)
	p.flowShop = newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		paid, err := flow.Call(f, "transfer", send, lookUp, refund)
		if err != nil {
			return "", err
		}
		_, err = flow.Step(f, "book", func(context.Context, string) (string, error) {
			p.booked = append(p.booked, paid.Cents)
			return "", nil
		})
		if err != nil {
			return "", err
		}
		return settled.Await(f, "settlement", 0)
	})
	p.subject = p.start("payout")
	return p
}

// call returns the item of the transfer, from the transfer's own story.
func (p *payout) call() ops.Item {
	items := show(p.t, p.db, p.subject).Items
	at := slices.IndexFunc(items, func(i ops.Item) bool { return slices.Contains(i.Actions, ops.Found) })
	require.GreaterOrEqual(p.t, at, 0, "no call is in doubt")
	own := p.item(items[at].Subject)
	assert.Equal(p.t, items[at].ResultForm, own.ResultForm)
	return own
}

func (p *payout) confirm(evidence string) error {
	call := p.call()
	return p.do(call.Subject, ops.Decision{Action: ops.Found, Seen: call.Seen, Evidence: evidence})
}

func TestCallWithoutALookUpNeedsItsWholeResult(t *testing.T) {
	p := newPayout(t, nil)
	assert.Equal(t, `{"ID":"","Cents":0}`, p.call().ResultForm)
	assert.False(t, p.call().HasLookUp)
	for _, evidence := range []string{"tr_1", `{"ID":"tr_1"}`} {
		err := p.confirm(evidence)
		require.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, err, `{"ID":"","Cents":0}`)
	}
	require.NoError(t, p.confirm(wholeTransfer))
	assert.Equal(t, []int{1900}, p.booked)
}

func TestResultThatIsTooLongForEvidenceFollowsAsAnOutcome(t *testing.T) {
	long := `{"ID":"` + strings.Repeat("x", countersign.MaxIdentityBytes) + `","Cents":1900}`
	p := newPayout(t, nil)
	require.ErrorIs(t, p.confirm(long), countersign.ErrMalformed)
	require.NoError(t, p.confirm("{}"))
	assert.Equal(t, "held", p.item(p.subject).State)
	require.NoError(t, p.do(p.subject, ops.Decision{Action: ops.GiveOutcome, Step: "transfer", Result: long}))
	assert.Equal(t, []int{1900}, p.booked)
}

func TestConfirmedCallWaitsForItsLookUp(t *testing.T) {
	found := false
	failure := errors.New("the bank is down")
	p := newPayout(t, func(context.Context, string) (bankTransfer, bool, error) {
		return bankTransfer{"tr_1", 1900}, found, failure
	})
	assert.True(t, p.call().HasLookUp)
	require.NoError(t, p.confirm("tr_1"))
	assert.Equal(t, "held", p.item(p.subject).State)
	assert.Contains(t, p.item(p.subject).Error, `{"ID":"","Cents":0}; its look-up has failed: the bank is down`)

	failure = nil
	p.Advance(time.Hour)
	p.work()
	assert.Contains(t, p.item(p.subject).Error, "its look-up has not found the call")
	assert.Empty(t, p.booked)

	found = true
	p.Advance(time.Hour)
	p.work()
	assert.Equal(t, []int{1900}, p.booked)
}

func TestConfirmedCallIsUndoneOnlyWithItsResult(t *testing.T) {
	p := newPayout(t, func(context.Context, string) (bankTransfer, bool, error) {
		return bankTransfer{}, false, errors.New("down")
	})
	require.NoError(t, p.confirm("tr_1"))
	require.NoError(t, p.do(p.subject, ops.Decision{Action: ops.Undo}))
	assert.Equal(t, "held", p.item(p.subject).State)

	outcome := ops.Decision{Action: ops.GiveOutcome, Step: "transfer", Result: `{"ID":"tr_1"}`}
	require.ErrorContains(t, p.do(p.subject, outcome), "lacks Cents")
	outcome.Result = wholeTransfer
	require.NoError(t, p.do(p.subject, outcome))
	assert.Equal(t, []int{1900}, p.refunded)
	assert.Equal(t, "cancelled", p.item(p.subject).State)
}
