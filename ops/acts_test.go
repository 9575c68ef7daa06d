package ops_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reasonsOfActs reads all pages.
func reasonsOfActs(t *testing.T, db store.Backend, f ops.ActFilter) (reasons []string) {
	t.Helper()
	for {
		page, err := ops.ListActs(t.Context(), db, f)
		require.NoError(t, err)
		if f.Limit > 0 {
			require.LessOrEqual(t, len(page.Acts), f.Limit)
		}
		for _, a := range page.Acts {
			reasons = append(reasons, a.Reason)
		}
		if f.After = page.Next; f.After == "" {
			return reasons
		}
	}
}

// withoutActsOfEve is a wrapper that hides acts, and that does not know the field Until.
type withoutActsOfEve struct{ *memory.Store }

func (w withoutActsOfEve) ListActs(ctx context.Context, req audit.ListActs) (audit.Page, error) {
	req.Until = time.Time{}
	page, err := w.Store.ListActs(ctx, req)
	page.Acts = slices.DeleteFunc(page.Acts, func(a audit.Act) bool { return a.Operator == "eve" })
	return page, err
}

func TestPagesOfActsHaveWhatTheirFilterChooses(t *testing.T) {
	const seed = 53
	random := rand.New(rand.NewPCG(seed, seed))
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	database := countersigntest.Memory(t)
	db := database.Open()
	for n := range 60 {
		database.Advance(time.Duration(random.IntN(2)*random.IntN(1000)) * time.Hour) // some have the same time
		act := audit.Act{Operator: pick("ann", "anna", "eve"), Action: pick("retry", "erase"), Subject: countersign.Subject(pick("person/1", "person/12")), Reason: fmt.Sprint(n)}
		require.NoError(t, db.RecordAct(t.Context(), act))
	}
	all, err := db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)

	for range 200 {
		f := ops.ActFilter{Operator: pick("", "ann", "eve"), Action: ops.Action(pick("", "retry")), Record: pick("", "person/1"), Newest: random.IntN(2) == 0, Limit: 1 + random.IntN(9)}
		if random.IntN(2) == 0 {
			f.Since = all.Acts[random.IntN(30)].At
		}
		if random.IntN(2) == 0 {
			f.Until = all.Acts[30+random.IntN(30)].At
		}
		var want, withoutEve []string
		for _, a := range all.Acts {
			isInTime := !a.At.Before(f.Since) && (f.Until.IsZero() || a.At.Before(f.Until))
			if isInTime && slices.Contains([]string{"", a.Operator}, f.Operator) && slices.Contains([]string{"", a.Action}, string(f.Action)) && slices.Contains([]string{"", string(a.Subject)}, f.Record) {
				want = append(want, a.Reason)
				if a.Operator != "eve" {
					withoutEve = append(withoutEve, a.Reason)
				}
			}
		}
		if f.Newest {
			slices.Reverse(want)
			slices.Reverse(withoutEve)
		}
		require.Equal(t, want, reasonsOfActs(t, db, f), "seed %d: %+v", seed, f)
		require.Equal(t, withoutEve, reasonsOfActs(t, withoutActsOfEve{db}, f), "seed %d: %+v", seed, f)
	}
}

func TestActsOfARecordIncludeThoseOfItsParts(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", fails(errors.New("timeout")), nil)
	})
	decide := func(d ops.Decision) {
		d.Operator = "ann"
		_, err := ops.Do(t.Context(), s.db, d)
		require.NoError(t, err)
	}
	job := s.start("order-1")
	call := listAll(t, s.db, ops.Filter{Kind: countersign.DeliverySubject})[0]
	other := s.start("order-12")
	decide(ops.Decision{Action: ops.Absent, Subject: call.Subject, Seen: call.Seen, Reason: "call"})
	decide(ops.Decision{Action: ops.Abort, Subject: job, Reason: "job"})
	decide(ops.Decision{Action: ops.Abort, Subject: other, Reason: "other"})
	sendMessages(t, s.db, "mail", "order-1", 1)
	decide(ops.Decision{Action: ops.Skip, Subject: failFirstMessage(t, s.db, true), Reason: "message"})

	for record, want := range map[string][]string{
		"order-1": {"call", "job", "message"}, string(job): {"call", "job"}, string(job[:12]): {"call", "job"}, string(call.Subject): {"call"}, "order": nil,
	} {
		assert.ElementsMatch(t, want, reasonsOfActs(t, s.db, ops.ActFilter{Record: record}), record)
	}
	assert.ElementsMatch(t, []string{"job", "other"}, reasonsOfActs(t, s.db, ops.ActFilter{Action: ops.Abort}))
}

// An endlessLog has nothing but the acts of one operator, and counts how many were read.
type endlessLog struct {
	*memory.Store
	read int
}

func (l *endlessLog) ListActs(_ context.Context, req audit.ListActs) (audit.Page, error) {
	l.read += req.Limit
	return audit.Page{Acts: slices.Repeat([]audit.Act{{Operator: "robot"}}, req.Limit), Next: fmt.Sprint(l.read)}, nil
}

func TestSearchForActsStopsAndSaysSo(t *testing.T) {
	log := &endlessLog{Store: memory.New()}
	page, err := ops.ListActs(t.Context(), log, ops.ActFilter{Operator: "ann"})
	require.NoError(t, err)
	assert.Equal(t, ops.ActPage{Acts: []ops.Act{}, Next: "10000", IsCut: true}, page)

	page, err = ops.ListActs(t.Context(), log, ops.ActFilter{Operator: "robot"})
	require.NoError(t, err)
	assert.Len(t, page.Acts, audit.DefaultPageLimit)
	assert.False(t, page.IsCut)
}

func TestWrongFilterOfActsIsRefused(t *testing.T) {
	now := time.Now()
	for field, f := range map[string]ops.ActFilter{
		"operator": {Operator: "a\x00"}, "action": {Action: "\xff"}, "record": {Record: strings.Repeat("a", 5000)},
		"until": {Since: now, Until: now.Add(-time.Hour)}, "limit": {Limit: -1}, "after": {After: "x"},
	} {
		_, err := ops.ListActs(t.Context(), memory.New(), f)
		assert.ErrorIs(t, err, countersign.ErrMalformed, field)
		assert.ErrorContains(t, err, field)
	}
}

func TestActsAreFoundByTheIDOfAnOutboxMessageAndByTheMessageOfALetter(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "ann", ID: "mail-1"}))
	_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Skip, Subject: failFirstMessage(t, db, true), Operator: "ann", Reason: "by hand"})
	require.NoError(t, err)
	origin := deadletter.Origin{Key: "orders:order-1", MessageID: "order-1", Delivery: "d", Handler: "orders"}
	_, err = port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
	require.NoError(t, err)
	_, err = ops.Do(t.Context(), db, ops.Decision{Action: ops.Replay, Subject: "delivery/orders:order-1", Operator: "ann", Reason: "fixed"})
	require.NoError(t, err)

	assert.Equal(t, []string{"by hand"}, reasonsOfActs(t, db, ops.ActFilter{Record: "mail-1"}))
	assert.Equal(t, []string{"fixed"}, reasonsOfActs(t, db, ops.ActFilter{Record: "message/orders/order-1"}))
	assert.Empty(t, reasonsOfActs(t, db, ops.ActFilter{Record: "message/returns/order-1"}))
}

func TestReplayOfAnObserverIsNoMark(t *testing.T) {
	assert.Contains(t, ops.Act{Action: "replay", Subject: "partition/shop/eu/log/mailer/order-1"}.String(), "replayed it")
	assert.Contains(t, ops.Act{Action: "replay", Subject: "delivery/orders:order-1"}.String(), "marked it for replay")
}
