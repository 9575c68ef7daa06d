package ops

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/ops/internal/erasure"
	"github.com/countersign/countersign/ops/internal/limits"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/story"
	"github.com/countersign/countersign/store"
)

// The packages in internal do the work, and can't import the public types. So they declare those that they need again, and this file
// converts them. A struct of plain fields is converted directly, and the compiler keeps both sides alike. For the others, a test does.

// storeOf lets the private packages return the public errors, which a wrapper of db can then wrap as it likes.
func storeOf(db store.Backend) record.Store {
	return record.Store{
		DB:           db,
		UnknownError: func(s countersign.Subject) error { return &UnknownSubjectError{Subject: s} },
		ChangedError: func(s countersign.Subject) error { return &ChangedError{Subject: s} },
		ReplayError:  func(s countersign.Subject, why string) error { return &ReplayError{Subject: s, Why: why} },
	}
}

// convertAll keeps a nil slice nil and an empty one empty, because JSON tells them apart.
func convertAll[From, To any](all []From, convert func(From) To) []To {
	if all == nil {
		return nil
	}
	converted := make([]To, len(all))
	for n, one := range all {
		converted[n] = convert(one)
	}
	return converted
}

func publicItems(items []record.Item) []Item { return convertAll(items, publicItem) }

func publicItem(i record.Item) Item {
	return Item{
		Subject: i.Subject, Title: i.Title, State: i.State, Since: i.Since, Error: i.Error, Note: i.Note, Seen: i.Seen,
		Name: i.Name, Tenant: i.Tenant, Cause: i.Cause, IsOriginUnknown: i.IsOriginUnknown, IsDuplicate: i.IsDuplicate,
		Attempts: i.Attempts, MoreAttempts: i.MoreAttempts, Due: i.Due, Wait: i.Wait, Limit: i.Limit, LimitedUntil: i.LimitedUntil,
		Flow: i.Flow, WaitsFor: i.WaitsFor, IsDeadlocked: i.IsDeadlocked, OldStep: OpenStep(i.OldStep), Unread: i.Unread, Warning: i.Warning,
		OwnID: i.OwnID, IsAbandoned: i.IsAbandoned, HasStoppedComing: i.HasStoppedComing, IsProvisional: i.IsProvisional,
		LastRunAt: i.LastRunAt, LastRunState: i.LastRunState,
		Actions: convertAll(i.Actions, func(a record.Action) Action { return Action(a) }),
	}
}

func privateItem(i Item) record.Item {
	return record.Item{
		Subject: i.Subject, Title: i.Title, State: i.State, Since: i.Since, Error: i.Error, Note: i.Note, Seen: i.Seen,
		Name: i.Name, Tenant: i.Tenant, Cause: i.Cause, IsOriginUnknown: i.IsOriginUnknown, IsDuplicate: i.IsDuplicate,
		Attempts: i.Attempts, MoreAttempts: i.MoreAttempts, Due: i.Due, Wait: i.Wait, Limit: i.Limit, LimitedUntil: i.LimitedUntil,
		Flow: i.Flow, WaitsFor: i.WaitsFor, IsDeadlocked: i.IsDeadlocked, OldStep: record.OpenStep(i.OldStep), Unread: i.Unread, Warning: i.Warning,
		OwnID: i.OwnID, IsAbandoned: i.IsAbandoned, HasStoppedComing: i.HasStoppedComing, IsProvisional: i.IsProvisional,
		LastRunAt: i.LastRunAt, LastRunState: i.LastRunState,
		Actions: convertAll(i.Actions, func(a Action) record.Action { return record.Action(a) }),
	}
}

func privateDecision(d Decision) decision.Decision {
	return decision.Decision{
		Action: record.Action(d.Action), Subject: d.Subject, Operator: d.Operator, Reason: d.Reason, Seen: d.Seen,
		Evidence: d.Evidence, DryRun: d.DryRun, Step: d.Step, Result: d.Result, Failure: d.Failure, Round: d.Round,
		Signal: d.Signal, Value: d.Value, SignalID: d.SignalID,
	}
}

func publicStory(s story.Story) Story {
	return Story{
		Items: publicItems(s.Items), Earlier: s.Earlier, Unknown: s.Unknown, Verdict: Verdict(s.Verdict), IsCut: s.IsCut, AwaitedSignals: s.AwaitedSignals,
		Entries:   convertAll(s.Entries, func(e story.Entry) Entry { return Entry(e) }),
		OpenSteps: convertAll(s.OpenSteps, func(step record.OpenStep) OpenStep { return OpenStep(step) }),
		Flows:     convertAll(s.Flows, publicProgress),
	}
}

func publicProgress(p story.FlowProgress) FlowProgress {
	publicStep := func(s story.FlowStep) FlowStep { return FlowStep(s) }
	return FlowProgress{
		Subject: p.Subject, WaitsFor: p.WaitsFor, Earlier: p.Earlier,
		Round: p.Round, BeganAt: p.BeganAt, Input: p.Input, Status: p.Status, StatusAt: p.StatusAt, IsOvertaken: p.IsOvertaken,
		Previous: convertAll(p.Previous, publicStep), OlderChildren: convertAll(p.OlderChildren, publicStep), Older: p.Older,
		Steps: convertAll(p.Steps, publicStep), Children: convertAll(p.Children, publicStep), Undos: convertAll(p.Undos, publicStep),
		Signals: convertAll(p.Signals, func(s story.FlowSignal) FlowSignal { return FlowSignal(s) }),
	}
}

func publicOutcome(o erasure.Outcome) ErasureOutcome {
	return ErasureOutcome{Erased: o.Erased, IsStopped: o.IsStopped, IsComplete: o.IsComplete, Caller: o.Caller, Remains: publicPlan(o.Remains)}
}

func publicTenantErasure(o erasure.TenantOutcome) TenantErasure {
	return TenantErasure{
		Found: TenantRecords(o.Found), IsStopped: o.IsStopped, IsComplete: o.IsComplete, Caller: o.Caller,
		Remains: convertAll(o.Remains, publicRecord), LeftAlone: convertAll(o.LeftAlone, publicRecord),
		Warnings: o.Warnings, Unknown: o.Unknown, Kept: o.Kept, Seen: o.Seen,
	}
}

func publicPlan(p erasure.Plan) ErasurePlan {
	return ErasurePlan{
		ErasureQuery: ErasureQuery(p.Query), Records: convertAll(p.Records, publicRecord), LeftAlone: convertAll(p.LeftAlone, publicRecord),
		Warnings: p.Warnings, Unknown: p.Unknown, Kept: p.Kept, IsCut: p.IsCut, IsPartial: p.IsPartial, Seen: p.Seen,
	}
}

func privatePlan(p ErasurePlan) erasure.Plan {
	return erasure.Plan{
		Query: erasure.Query(p.ErasureQuery), Records: convertAll(p.Records, privateRecord), LeftAlone: convertAll(p.LeftAlone, privateRecord),
		Warnings: p.Warnings, Unknown: p.Unknown, Kept: p.Kept, IsCut: p.IsCut, IsPartial: p.IsPartial, Seen: p.Seen,
	}
}

func publicRecord(r erasure.Record) ErasureRecord {
	return ErasureRecord{
		Item: publicItem(r.Item), Why: r.Why, Consequence: r.Consequence, Obstacle: r.Obstacle,
		EndsWork: r.EndsWork, NeedsConfirmation: r.NeedsConfirmation, MayHaveData: r.MayHaveData,
	}
}

func privateRecord(r ErasureRecord) erasure.Record {
	return erasure.Record{
		Item: privateItem(r.Item), Why: r.Why, Consequence: r.Consequence, Obstacle: r.Obstacle,
		EndsWork: r.EndsWork, NeedsConfirmation: r.NeedsConfirmation, MayHaveData: r.MayHaveData,
	}
}

func publicLimits(k limits.Kind) KindLimits {
	public := KindLimits{
		Subject: k.Subject, Name: k.Name, Tenant: k.Tenant, Limits: Limits(k.Limits), Code: (*Limits)(k.Code), Seen: k.Seen,
		ConcurrencyFrom: LimitSource(k.ConcurrencyFrom), RateLimitFrom: LimitSource(k.RateLimitFrom),
	}
	if k.LastChange != nil {
		public.LastChange = new(newAct(*k.LastChange))
	}
	return public
}

func publicLimitUse(u limits.Use) LimitUse {
	return LimitUse{KindLimits: publicLimits(u.Kind), Key: u.Key, Running: u.Running, IsFull: u.IsFull, PausedUntil: u.PausedUntil}
}

func publicNamedLimit(l limits.Named) NamedLimit {
	return NamedLimit{
		LimitUse: publicLimitUse(l.Use), EventStore: l.EventStore, PerKey: l.PerKey, Kinds: l.Kinds, Keys: convertAll(l.Keys, publicLimitUse),
		ActiveKeys: l.ActiveKeys, FullKeys: l.FullKeys, PausedKeys: l.PausedKeys, AtLeast: l.AtLeast,
	}
}
