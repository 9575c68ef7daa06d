package engine_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/flowshop"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A flowShop is a store whose flows rest at each point where they can.
type flowShop struct {
	*flowshop.Shop
	*countersigntest.Database[*memory.Store]
	t  *testing.T
	db *memory.Store
}

func newFlowShop(t *testing.T) flowShop {
	t.Helper()
	test := countersigntest.Memory(t)
	db := test.Open()
	s := flowShop{Shop: &flowshop.Shop{T: t, DB: db, Scope: countersign.DefaultScope()}, Database: test, t: t, db: db}
	s.Begin()
	return s
}

func (s flowShop) violations() []storeadmin.Violation {
	s.t.Helper()
	found, err := storeadmin.Verify(s.t.Context(), s.db.Store, nil)
	require.NoError(s.t, err)
	return found
}

// rewrite replaces a text in a receipt of a job.
func (s flowShop) rewrite(job, effect, before, after string) {
	s.t.Helper()
	effect = "countersign/" + effect
	for _, r := range s.Read(job).Receipts {
		if r.Key.Effect == effect {
			require.Contains(s.t, string(r.Response), before)
			text := strings.Replace(string(r.Response), before, after, 1)
			damage(s.t, s.db, "effect_receipts", values{"occurrence": job, "effect": effect}, values{"response": []byte(text)})
			return
		}
	}
	s.t.Fatalf("there is no receipt %q", effect)
}

// change sets columns in a receipt of a job, or deletes it.
func (s flowShop) change(job, effect string, to values) {
	s.t.Helper()
	damage(s.t, s.db, "effect_receipts", values{"occurrence": job, "effect": "countersign/" + effect}, to)
}

// firstSignal returns the effect of the signal that an order has taken.
func (s flowShop) firstSignal(job string) string {
	for _, r := range s.Read(job).Receipts {
		if strings.Contains(string(r.Response), `"name":"paid"`) {
			return strings.TrimPrefix(r.Key.Effect, "countersign/")
		}
	}
	return ""
}

func TestVerifyFindsDamageOfFlows(t *testing.T) {
	tier.Slow(t)
	s := newFlowShop(t)
	require.Empty(t, s.violations())
	const head = "flow/" + flowstore.HeadName
	awaiting := s.Job(flowshop.Awaiting)
	parent := s.Job(flowshop.Parent)
	undoing := s.Job(flowshop.Undoing)
	completed := s.Job(flowshop.Completed)
	endJob := func(s flowShop, phase int64) {
		now := s.Now().UnixMicro()
		damage(s.t, s.db, "occurrences", values{"idempotency_id": flowshop.Asleep}, values{"phase": phase, "at": now, "ended_at": now})
	}
	for _, c := range []struct {
		rule, detail string
		damage       func(s flowShop)
	}{
		{"flow_history", "is damaged", func(s flowShop) { s.rewrite(awaiting, head, `"signals":2`, `"signals":"2"`) }},
		{"flow_history", "is empty", func(s flowShop) { s.change(awaiting, "flow-step/rest", values{"response": nil}) }},
		{"flow_quarantined", "retry it", func(s flowShop) { endJob(s, 5) }},
		{"flow_steps", "where 2 is expected", func(s flowShop) { s.change(awaiting, "flow-step/deposit", nil) }},
		{"flow_steps", "where 3 is expected", func(s flowShop) { s.rewrite(awaiting, "flow-step/rest", `"position":3`, `"position":2`) }},
		{"flow_steps", "last step is missing", func(s flowShop) { s.change(undoing, "flow-step/part", nil) }},
		{"flow_wait", "step is missing", func(s flowShop) { s.rewrite(awaiting, "flow-step/rest", `"of":"paid"`, `"of":"other"`) }},
		{"flow_steps", "last step is missing", func(s flowShop) { s.change(awaiting, "flow-step/rest", nil) }},
		{"flow_wait", "step is missing", func(s flowShop) { s.rewrite(s.Job(flowshop.Asleep), head, `"sleep":"pause"`, `"sleep":"other"`) }},
		{"flow_steps", "is unknown", func(s flowShop) { s.rewrite(awaiting, "flow-step/rest", `"Await"`, `"Other"`) }},
		{"flow_steps", "does not fit its kind", func(s flowShop) { s.rewrite(parent, "flow-step/slow", `"child"`, `"other"`) }},
		{"flow_steps", "undo of no step", func(s flowShop) {
			s.change(undoing, "flow-step/countersign.undo:quick", values{"effect": "countersign/flow-step/countersign.undo:other"})
		}},
		{"flow_steps", "could still go forward", func(s flowShop) { s.rewrite(undoing, head, `"undoing"`, `"other"`) }},
		{"flow_signals", "where 1 is expected", func(s flowShop) { s.change(awaiting, s.firstSignal(awaiting), nil) }},
		{"flow_signals", "as it counts", func(s flowShop) { s.rewrite(awaiting, head, `"signals":2`, `"signals":3`) }},
		{"flow_signals", "does not exist", func(s flowShop) { s.rewrite(awaiting, "flow-step/deposit", `"signal":1`, `"signal":3`) }},
		{"flow_signals", "does not exist", func(s flowShop) { s.rewrite(awaiting, "flow-step/deposit", `"signal":1`, `"signal":2`) }},
		{"flow_signals", "earlier step", func(s flowShop) { s.rewrite(awaiting, "flow-step/rest", `{`, `{"outcome":{"signal":1},`) }},
		{"flow_end", "irreversible", func(s flowShop) { s.rewrite(undoing, head, `{`, `{"irreversible":true,`) }},
		{"flow_end", "has not ended", func(s flowShop) { endJob(s, 4) }},
		{"flow_end", "state of its job", func(s flowShop) { s.rewrite(awaiting, head, `{`, `{"end":{"state":"completed"},`) }},
		{"flow_end", "its outcome", func(s flowShop) { s.rewrite(completed, head, `"completed"`, `"failed"`) }},
		{"flow_end", "was undone", func(s flowShop) { s.rewrite(completed, head, `{`, `{"undoing":{"state":"failed"},`) }},
		{"flow_wait", "number of children", func(s flowShop) { s.rewrite(parent, head, `"missing":1`, `"missing":2`) }},
		{"flow_child", "does not exist", func(s flowShop) { s.rewrite(parent, "flow-step/slow", `"number":1`, `"number":2`) }},
		{"flow_child", "lacks its outcome", func(s flowShop) { s.rewrite(undoing, "flow-step/quick", `"outcome"`, `"other"`) }},
	} {
		t.Run(c.rule+" "+c.detail, func(t *testing.T) {
			s := newFlowShop(t)
			c.damage(s)
			found := s.violations()
			require.Len(t, found, 1)
			assert.Equal(t, c.rule, found[0].Rule)
			assert.Contains(t, found[0].Detail, c.detail)
		})
	}
}

// Each change comes before each read of Verify in turn.
func TestVerifyAcceptsFlowsThatChangeMeanwhile(t *testing.T) {
	tier.Slow(t)
	changes := func(s flowShop) []func() {
		ctx := s.t.Context()
		erase := func(id string) {
			_, err := s.db.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: s.Scope, ID: id, Operator: "ann"})
			require.NoError(s.t, err)
		}
		return []func(){
			func() {
				s.Pay(s.Job(flowshop.Parent, "slow"))
				s.Run()
			},
			func() {
				erase(s.Job(flowshop.Parent, "slow"))
				erase(s.Job(flowshop.Undoing))
			},
			func() {
				s.Advance(flowshop.Pause)
				s.Finish()
				s.Advance(time.Hour)
				_, err := retention.PruneAll(ctx, s.db, retention.Policy{Jobs: time.Minute}, nil)
				require.NoError(s.t, err)
			},
		}
	}
	for kind := range changes(flowShop{t: t}) {
		for at, hasChanged := 0, true; hasChanged; at++ {
			s := newFlowShop(t)
			hasChanged = false
			reads := 0
			busy := flowReadsDriver{Driver: engine.DriverOf(s.db.Store), before: func() {
				if reads == at {
					hasChanged = true
					changes(s)[kind]()
				}
				reads++
			}}
			found, err := storeadmin.Verify(t.Context(), engine.New(busy, engine.Options{}), nil)
			require.NoError(t, err)
			require.Empty(t, found, "change %d before read %d", kind, at)
		}
	}
}

// A flowReadsDriver calls a function before each read of jobs or receipts.
type flowReadsDriver struct {
	driver.Driver
	before func()
}

func (d flowReadsDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	if slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Table.Name == "occurrences" || r.Table.Name == "effect_receipts" }) {
		d.before()
	}
	return d.Driver.Read(ctx, reads...)
}
