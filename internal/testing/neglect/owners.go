package neglect

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
)

var payload = durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}

func (f *filler) commit(owner string, position uint64, effects ...durable.Intent) {
	f.check(f.db.CommitOwner(f.ctx, durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: position, Inbox: durable.Inbox{ID: fmt.Sprint(position)}, State: durable.Append(payload), Effects: effects,
	}))
}

// addEffect commits an effect of its own kind and owner.
func (f *filler) addEffect(kind string, notBefore time.Time, want ops.Place) {
	f.commit(kind, 0, durable.Intent{ID: "e", Kind: kind, Payload: payload, NotBefore: notBefore})
	want.Kind = ops.RelayPlace
	want.Name = kind
	if want.Waiting > 0 {
		want.Oldest = countersign.NewSubject(countersign.EffectSubject, kind, "e")
		want.Messages = 1
	}
	f.expect(want)
}

func (f *filler) claimEffect(kind string) relay.Claimed {
	claimed, err := f.db.ClaimEffects(f.ctx, relay.ClaimEffects{Relay: "r", Kinds: []string{kind}})
	return only(f, claimed, err)
}

func (f *filler) addEffects() {
	f.addEffect("queued", time.Time{}, ops.Place{Waiting: 1, Since: f.start})
	f.addEffect("overdue", f.at(3*time.Hour), ops.Place{Waiting: 1, Since: f.at(3 * time.Hour)})
	f.addEffect("later", f.at(2*Duration), ops.Place{Later: 1, Next: f.at(2 * Duration)})

	f.addEffect("punctual", f.at(Duration), ops.Place{Waiting: 1, Since: f.at(Duration)})
	f.after(Duration, func() { f.claimEffect("punctual") })

	f.addEffect("abandoned", time.Time{}, ops.Place{Waiting: 1, Since: f.start})
	f.claimEffect("abandoned")

	f.addEffect("failing", time.Time{}, ops.Place{
		Waiting: 1, Since: f.start, Note: "effect/failing/e is tried again", Error: "no route",
		Failing: 1, FailingItem: "effect/failing/e", RetryAt: f.at(relay.FirstRetry),
	})
	f.check(f.db.SettleEffects(f.ctx, relay.SettleEffects{Lease: f.claimEffect("failing").Lease, Failed: "e", Error: "no route"}))

	f.addEffect("parked", time.Time{}, ops.Place{Stuck: 1})
	f.check(f.db.SettleEffects(f.ctx, relay.SettleEffects{Lease: f.claimEffect("parked").Lease, Failed: "e", Error: "no", Park: true}))
}

func (f *filler) catchUp(name string) {
	noFacts := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
	f.check(nil, projection.New(f.db, name, noFacts, projection.Options{}).CatchUp(f.ctx))
}

// addProjections has an owner that keeps moving. Since the second projection has died, nobody has read the feed.
func (f *filler) addProjections() {
	expect := func(name string, lag, progress int, since time.Duration) {
		feed := projection.Feed()
		f.expect(ops.Place{
			Kind: ops.ProjectionPlace, Name: name, Scope: feed.Namespace.Scope(), Sequence: feed.Name,
			Waiting: lag, CatchingUp: true, Progress: progress,
			Since: f.at(since), Oldest: "owner/busy", Note: "no runner holds it",
		})
	}
	f.commit("busy", 0)
	f.catchUp("first")
	f.after(6*time.Hour, func() { f.commit("busy", 1) })
	f.after(7*time.Hour, func() { f.catchUp("second") })
	f.after(8*time.Hour, func() { f.commit("busy", 2) })
	f.after(Duration, func() { f.commit("busy", 3) })
	// The feed has ten moves: one for each of the seven effects, and three of this owner.
	expect("first", 2, 80, 6*time.Hour)
	expect("second", 1, 90, 8*time.Hour)
}
