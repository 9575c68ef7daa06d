package rules

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// table has the stored rows of one sequence, as in a store's database.
type table struct {
	state  IndexState
	exists bool
	events []eventlog.Recorded
	claims map[ClaimKey]Claim
}

// read reads what a store reads in a transaction.
func (t *table) read(c *Catalog, touch Touch) *Slice {
	s := &Slice{Revision: c.Revision, Constraints: c.Constraints, Exists: t.exists, Next: t.state.Next, Indexed: t.state.Indexed, Now: time.UnixMicro(1)}
	known := map[ClaimKey]bool{}
	for _, o := range touch.ClaimKeys {
		if claim, ok := t.claims[o]; ok {
			known[o] = true
			s.AddClaim(claim)
		}
	}
	for _, v := range touch.ClaimValues {
		for o, claim := range t.claims {
			if o.Index == v.Index && claim.Value == v.Value && !known[o] {
				known[o] = true
				s.AddClaim(claim)
			}
		}
	}
	for _, scope := range touch.Scopes {
		for i := len(t.events) - 1; i >= 0; i-- {
			if e := t.events[i]; e.Number >= scope.Expected.From() && scope.Filter().Matches(&e.Event) {
				s.SetHighest(scope, e.Number)
				break
			}
		}
	}
	return s
}

// write writes what a store writes, and checks the database's unique keys.
func (t *table) write(tb require.TestingT, c Changes) {
	if c.Creates {
		require.False(tb, t.exists)
		t.exists, t.state.Indexed = true, c.Indexed
	}
	t.state.Next = c.Next
	t.events = append(t.events, c.Events...)
	t.writeClaims(tb, c.DeleteClaims, c.InsertClaims)
}

func (t *table) writeClaims(tb require.TestingT, freed []ClaimKey, made []Claim) {
	for _, o := range freed {
		require.Contains(tb, t.claims, o, "a claim is freed that is not there")
		delete(t.claims, o)
	}
	for _, one := range made {
		o := ClaimKey{one.Index, one.Source}
		require.NotContains(tb, t.claims, o, "the primary key")
		for other, claim := range t.claims {
			require.False(tb, other.Index == one.Index && claim.Value == one.Value, "the unique value")
		}
		t.claims[o] = one
	}
}

func testTypes(t require.TestingT) eventlog.Definitions {
	register := eventlog.RegisterEventTypes{EventStore: "shop"}
	for _, id := range []string{"named", "renamed", "gone", "opened", "closed"} {
		register.Types = append(register.Types, eventlog.EventType{ID: id, Schema: []byte(`{"type":"object"}`)})
	}
	require.NoError(t, register.Check())
	plan, err := DecideEventTypes(eventlog.Definitions{}, register)
	require.NoError(t, err)
	return plan.ApplyTo(eventlog.Definitions{})
}

func testCatalog(t require.TestingT, revision uint64) *Catalog {
	all := testTypes(t)
	constraints := eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
		{Name: "name", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "named", Properties: []string{"name"}}, {Type: "renamed", Properties: []string{"to"}}}, RemovedBy: []string{"gone"}, IgnoreCase: true},
		{Name: "mail", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "named", Properties: []string{"mail", "name"}}}, Within: eventlog.Within{StreamID: true}},
		{Name: "open", Kind: eventlog.UniqueEventType, Covers: []eventlog.Covered{{Type: "opened"}}, RemovedBy: []string{"closed"}},
	}}
	require.NoError(t, constraints.Check())
	plan, err := DecideConstraints(all, constraints)
	require.NoError(t, err)
	all = plan.ApplyTo(all)
	all.Constraints = revision
	c, err := Compile(all)
	require.NoError(t, err)
	return c
}

func drawEvent(t *rapid.T) eventlog.Event {
	name := rapid.SampledFrom([]string{"a", "A", "b", "c"}).Draw(t, "name")
	e := eventlog.Event{
		Type:     rapid.SampledFrom([]string{"named", "named", "renamed", "gone", "opened", "closed", "unknown"}).Draw(t, "type"),
		Source:   rapid.SampledFrom([]string{"s1", "s2", "s3"}).Draw(t, "source"),
		StreamID: rapid.SampledFrom([]string{"", "x"}).Draw(t, "stream"),
		Content:  []byte(fmt.Sprintf(`{"name":%q,"mail":%q}`, name, rapid.SampledFrom([]string{"m", "n"}).Draw(t, "mail"))),
	}
	switch rapid.IntRange(0, 9).Draw(t, "content") {
	case 0:
		e.Content = []byte(`[]`)
	case 1:
		e.Content = []byte(`{"name":null}`)
	}
	if e.Type == "renamed" {
		e.Content = []byte(fmt.Sprintf(`{"to":%q}`, name))
	}
	return e
}

func drawAppend(t *rapid.T) eventlog.AppendEvents {
	a := eventlog.AppendEvents{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})}
	for range rapid.IntRange(0, 4).Draw(t, "events") {
		a.Events = append(a.Events, drawEvent(t))
	}
	if rapid.IntRange(0, 3).Draw(t, "scoped") == 0 {
		s := eventlog.Scope{Source: rapid.SampledFrom([]string{"", "s1", "s2"}).Draw(t, "scope source"), Expected: eventlog.NoneYet()}
		if n := rapid.IntRange(-1, 20).Draw(t, "seen"); n >= 0 {
			s.Expected = eventlog.Seen(uint64(n))
		}
		a.Scopes = append(a.Scopes, s)
	}
	return a
}

// Appends in one transaction must have the same results as the same appends in separate
// transactions, and no write may violate a unique key of the database.
func TestGroupIsTheSameAsOneByOne(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := testCatalog(t, 2)
		one, all := &table{claims: map[ClaimKey]Claim{}}, &table{claims: map[ClaimKey]Claim{}}
		for range rapid.IntRange(1, 6).Draw(t, "groups") {
			var group []*Prepared
			var touches []Touch
			for range rapid.IntRange(1, 5).Draw(t, "size") {
				p, err := c.Prepare(drawAppend(t))
				require.NoError(t, err)
				group = append(group, p)
				touches = append(touches, p.Touch())
			}
			together := all.read(c, Union(touches...))
			for i, p := range group {
				alone := one.read(c, touches[i])
				want, wantErr := DecideAppend(alone, p)
				got, gotErr := DecideAppend(together, p)
				require.Equal(t, wantErr, gotErr)
				require.Equal(t, want.Appended, got.Appended)
				if wantErr == nil {
					alone.Apply(want)
					together.Apply(got)
					if changes := alone.Changes(); changes.Writes() {
						one.write(t, changes)
					}
				}
			}
			if changes := together.Changes(); changes.Writes() {
				all.write(t, changes)
			}
			require.Equal(t, one.events, all.events)
			require.Equal(t, one.claims, all.claims)
			require.Equal(t, one.state, all.state)
		}
		// Built anew from the stored events, the index is the one that the appends
		// have kept: nothing that was stored breaks a constraint.
		built := &table{claims: map[ClaimKey]Claim{}, events: one.events, state: IndexState{Next: one.state.Next}}
		built.index(t, c, -1)
		for o, claim := range built.claims {
			kept, ok := one.claims[o]
			require.True(t, ok)
			require.Equal(t, kept.Value, claim.Value)
		}
		require.Len(t, built.claims, len(one.claims))
	})
}

// index rebuilds the constraint index as a store does: at most so many steps, or all.
func (t *table) index(r *rapid.T, c *Catalog, steps int) {
	for ; steps != 0; steps-- {
		step := c.NextReindexStep(t.state)
		if t.state = step.State; step.Done {
			return
		}
		if step.Clears {
			deleted := min(len(t.claims), rapid.IntRange(1, ReindexPage).Draw(r, "deleted"))
			for _, key := range slices.SortedFunc(maps.Keys(t.claims), compareKeys)[:deleted] {
				delete(t.claims, key)
			}
			if len(t.claims) == 0 {
				t.state = c.Cleared(t.state, 0)
			}
			continue
		}
		var page []eventlog.Recorded
		through, limit := t.state.Next, rapid.IntRange(1, 4).Draw(r, "page")
		for _, e := range t.events {
			if e.Number < t.state.Through || !step.Filter.Matches(&e.Event) {
				continue
			}
			if page = append(page, e); len(page) == limit {
				through = e.Number + 1
				break
			}
		}
		s := t.read(c, c.IndexTouch(eventlog.Log(countersign.Namespace{}), t.state, page))
		t.state = c.IndexEvents(s, t.state, page, through)
		freed, made := s.claims.changes()
		t.writeClaims(r, freed, made)
	}
}

// After constraints were added, changed and removed, and rebuilds were interrupted, the index is the
// same as one that is built at once.
func TestRebuiltIndexIsTheSameAsANewOne(t *testing.T) {
	covers := map[string]eventlog.Covered{"name": {Type: "named", Properties: []string{"name"}}, "mail": {Type: "named", Properties: []string{"mail"}}, "to": {Type: "renamed", Properties: []string{"to"}}}
	rapid.Check(t, func(t *rapid.T) {
		tab := &table{claims: map[ClaimKey]Claim{}}
		for n := range rapid.IntRange(1, 15).Draw(t, "events") {
			tab.events = append(tab.events, eventlog.Recorded{Number: uint64(n), Event: drawEvent(t)})
		}
		tab.state.Next = uint64(len(tab.events))
		registered := testTypes(t)
		for range rapid.IntRange(1, 6).Draw(t, "registrations") {
			req := eventlog.RegisterConstraints{EventStore: "shop"}
			if name := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "constraint"); rapid.IntRange(0, 3).Draw(t, "removes") == 0 {
				req.Remove = []string{name}
			} else {
				covered := covers[rapid.SampledFrom([]string{"name", "mail", "to"}).Draw(t, "covers")]
				req.Constraints = []eventlog.Constraint{{Name: name, Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{covered}, RemovedBy: []string{"gone"}}}
			}
			plan, err := DecideConstraints(registered, req)
			require.NoError(t, err)
			registered = plan.ApplyTo(registered)
			c, err := Compile(registered)
			require.NoError(t, err)
			tab.index(t, c, rapid.IntRange(-1, 3).Draw(t, "steps"))
		}
		c, err := Compile(registered)
		require.NoError(t, err)
		tab.index(t, c, -1)
		fresh := &table{claims: map[ClaimKey]Claim{}, events: tab.events, state: IndexState{Next: tab.state.Next}}
		fresh.index(t, c, -1)
		require.Equal(t, fresh.claims, tab.claims)
		require.Equal(t, c.Constraints, tab.state.Indexed)
	})
}

func TestPlansShareNothingWithARefusedAppend(t *testing.T) {
	c := testCatalog(t, 2)
	tab := &table{claims: map[ClaimKey]Claim{}}
	named := func(source, name string) eventlog.Event {
		return eventlog.Event{Type: "named", Source: source, Content: []byte(fmt.Sprintf(`{"name":%q}`, name))}
	}
	a := eventlog.AppendEvents{Events: []eventlog.Event{named("s1", "x"), named("s2", "x"), named("s2", "y")}}
	p, err := c.Prepare(a)
	require.NoError(t, err)
	s := tab.read(c, p.Touch())
	_, err = DecideAppend(s, p)
	var violations *eventlog.ViolationsError
	require.ErrorAs(t, err, &violations)
	require.Len(t, violations.Violations, 2, "of both constraints")
	assert.True(t, violations.Violations[0].InBatch)
	assert.Zero(t, len(maps.Collect(maps.All(s.claims.byKey))))
	assert.False(t, s.Changes().Writes())
}

// Two sources exchange their values in one batch. A later append in the same transaction
// must see the new holders. The test repeats this, because the order of maps is random.
// Adapters return the error as it is, and the caller may then reuse its request.
func TestViolatedScopeSharesNothingWithTheRequest(t *testing.T) {
	c := testCatalog(t, 1)
	scope := eventlog.Scope{EventTypes: []string{"opened"}, Expected: eventlog.NoneYet()}
	prepared, err := c.Prepare(eventlog.AppendEvents{Scopes: []eventlog.Scope{scope}})
	require.NoError(t, err)
	slice := &Slice{Revision: c.Revision, Exists: true, Next: 1}
	slice.SetHighest(scope, 0)

	_, err = DecideAppend(slice, prepared)
	var violated *eventlog.ScopesViolatedError
	require.ErrorAs(t, err, &violated)
	scope.EventTypes[0] = "reused"
	assert.Equal(t, []string{"opened"}, violated.Violations[0].Scope.EventTypes)
}

func TestValuesThatWereExchangedHaveTheirNewHolders(t *testing.T) {
	c := testCatalog(t, 2)
	event := func(kind, source, name string) eventlog.Event {
		return eventlog.Event{Type: kind, Source: source, Content: fmt.Appendf(nil, `{"to":%q}`, name)}
	}
	for range 20 {
		tab := &table{claims: map[ClaimKey]Claim{}}
		var group []*Prepared
		var touches []Touch
		for _, events := range [][]eventlog.Event{
			{event("renamed", "s1", "x"), event("renamed", "s2", "y")},
			{event("gone", "s2", ""), event("renamed", "s1", "y"), event("renamed", "s2", "x")},
			{event("renamed", "s3", "x")},
			{event("renamed", "s3", "y")},
		} {
			p, err := c.Prepare(eventlog.AppendEvents{Events: events})
			require.NoError(t, err)
			group, touches = append(group, p), append(touches, p.Touch())
		}
		s := tab.read(c, Union(touches...))
		for i, p := range group {
			plan, err := DecideAppend(s, p)
			if i < 2 {
				require.NoError(t, err)
				s.Apply(plan)
				continue
			}
			var refused *eventlog.ViolationsError
			require.ErrorAs(t, err, &refused)
			require.Equal(t, []uint64{4, 3}[i-2], refused.Violations[0].Holder)
		}
	}
}
