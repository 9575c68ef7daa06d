package rules

import (
	"cmp"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/transitions"
)

type transition struct {
	from  ack.State
	event ack.Event
}

// allowed are the transitions, by state and event.
var allowed = func() map[transition][]ack.State {
	all := map[transition][]ack.State{}
	for _, t := range transitions.All() {
		at := transition{t.From, t.Event}
		all[at] = append(all[at], t.To)
	}
	return all
}()

// Admit returns the record of a message after a delivery. known is nil if there is none. If the delivery is refused, the record
// changes only by counting a conflict, and by expiring later. The error is a [*ack.RefusedError] if the request has steps that can't follow.
//
// A store that deletes records calls [AdmitAfterPruning] instead.
func Admit(known *ack.Record, req ack.AdmitDelivery, now time.Time) (ack.Record, ack.Refusal, error) {
	return AdmitAfterPruning(known, req, time.Time{}, now)
}

// AdmitAfterPruning is like [Admit]. prunedThrough is the latest time that [Prune] has returned for a record in the scope of the
// key, or zero. A message without a record that was published until then is an [ack.RetentionGap], whatever its terms say.
func AdmitAfterPruning(known *ack.Record, req ack.AdmitDelivery, prunedThrough, now time.Time) (ack.Record, ack.Refusal, error) {
	if isCall(req.Key) && req.Job != (ack.JobCall{}) {
		return admitCall(known, req, now), "", nil
	}
	if known == nil && req.Malformed == "" && mayBePruned(req, prunedThrough, now) {
		return ack.Record{}, ack.RetentionGap, nil
	}
	if req.Steps == nil {
		r, refused := admit(known, req, now)
		return r, refused, nil
	}
	if known != nil {
		return *known, "", &ack.RefusedError{Key: known.Key, State: known.State, Event: ack.Admit, Reason: ack.NotAllowed}
	}
	r, refused := admit(nil, req, now)
	if refused != "" {
		return r, refused, nil
	}
	r.Request = ""
	r, err := advance(&r, ack.RecordEvidence{Request: req.Request, Key: req.Key, Owner: req.Owner, FencingVersion: r.FencingVersion, Steps: req.Steps}, now)
	return r, "", err
}

func admit(known *ack.Record, req ack.AdmitDelivery, now time.Time) (ack.Record, ack.Refusal) {
	var r ack.Record
	if known != nil {
		r = *known
	}
	switch {
	case req.Malformed != "":
		return r, cmp.Or(req.Refusal, ack.Malformed)
	case req.Request != "" && r.Request == req.Request:
		return r, ""
	case known == nil:
		r = ack.Record{Key: req.Key, State: ack.Received, Terms: req.Terms, Fingerprint: req.Fingerprints[0], ReceivedAt: now}
		r.KindSum = req.KindSum
		if req.KeyIsPosition {
			r.PublishedAt = req.PublishedAt.UTC().Truncate(time.Microsecond)
		}
	case isOtherPublication(r, req): // if the record were pruned, the next delivery would take its key and run again
		retain(&r, latest(now, req.PublishedAt), req.Terms.KeepFor)
		return r, ack.OtherPublication
	case !slices.ContainsFunc(req.Fingerprints, func(f ack.Fingerprint) bool { return f.Version == r.Fingerprint.Version }):
		retain(&r, req.PublishedAt, r.Terms.KeepFor)
		return r, ack.OtherVersion
	case !slices.Contains(req.Fingerprints, r.Fingerprint), deadletter.KindsDiffer(r.KindSum, req.KindSum):
		r.Conflicts++
		retain(&r, req.PublishedAt, r.Terms.KeepFor)
		return r, ack.Conflict
	}
	r.Deliveries++
	r.Delivery, r.ReceiveCount, r.DeliveryEnds, r.SchemaVersion = req.Delivery, req.ReceiveCount, req.DeliveryEnds, req.SchemaVersion
	if r.State == ack.Acknowledged {
		r.Anomalies++
	}
	retain(&r, latest(now, req.PublishedAt), req.Terms.KeepFor)
	r.Request = req.Request
	if req.Owner == "" {
		return r, ""
	}
	next := r
	if nothingIsOpen(r) { // the message is as good as new
		next.Terms = nextTerms(r, req.Terms)
		next.Unanswered = false
	}
	if reserve(&next, req.Owner, now) != nil {
		return r, ""
	}
	r = next
	if r.State == ack.Reserved && isHandedOver(&r) { // an older release has left a rejected handoff open for another attempt
		rejectHandoff(&r, "")
	}
	otherEffect := r.Unanswered && r.Terms.Effect != req.Terms.Effect // its handler can't repeat the open call of the former one
	if req.Attempt == "" || r.State != ack.Reserved || otherEffect {
		return r, ""
	}
	attempt := ack.Step{Event: ack.AttemptBegun, Value: req.Attempt}
	if r.Terms.Effect == ack.ExternalWithKey {
		attempt.ProviderKey = r.NextProviderKey()
	}
	if step(&next, attempt, now) {
		r = next
	}
	return r, ""
}

// nextTerms returns the terms that a record takes from another contract. It keeps its retention, and an attempt that an operator
// has granted.
func nextTerms(r ack.Record, terms ack.Terms) ack.Terms {
	terms.KeepFor = r.Terms.KeepFor
	// An older release records an operator's "absent" without raising the limit.
	justResolved := r.Denied && r.OperatorAt.Equal(r.ReservedAt) && r.Attempts == terms.AttemptLimit
	if r.Operator != "" && (!isExhausted(&r) || justResolved) {
		grantAttempt(&terms, r.Attempts)
	}
	return terms
}

// grantAttempt raises the limit, if necessary, so that one attempt can follow those that were made.
func grantAttempt(terms *ack.Terms, made int) {
	if terms.AttemptLimit > 0 {
		terms.AttemptLimit = max(terms.AttemptLimit, made+1)
	}
}

func isExhausted(r *ack.Record) bool {
	return r.Terms.AttemptLimit > 0 && r.Attempts >= r.Terms.AttemptLimit
}

// isHandedOver reports whether a local transaction has committed the record's handoff. Another attempt would commit its rows again.
func isHandedOver(r *ack.Record) bool {
	return r.Handoff != "" && r.Terms.Effect == ack.LocalWithOutbox
}

// nothingIsOpen reports whether no attempt can have an effect that nobody knows about.
func nothingIsOpen(r ack.Record) bool {
	return (r.State == ack.Received || r.State == ack.Reserved) && (!r.Unanswered || isHarmless(&r)) && !isHandedOver(&r)
}

// isHarmless reports whether an attempt without an answer can be made again.
func isHarmless(r *ack.Record) bool {
	e := r.Terms.Effect
	return e == ack.LocalAtomic || e == ack.Reproducible || e == ack.LocalWithOutbox && r.State == ack.Reserved
}

// Advance returns the record after the steps of a request, or a [*ack.RefusedError] or [*ack.ReservedError].
func Advance(known *ack.Record, req ack.RecordEvidence, now time.Time) (ack.Record, error) {
	if isCall(req.Key) {
		return advanceCall(known, req, now)
	}
	return advance(known, req, now)
}

func advance(known *ack.Record, req ack.RecordEvidence, now time.Time) (ack.Record, error) {
	if known == nil {
		return ack.Record{}, &ack.RefusedError{Key: req.Key, Event: req.Steps[0].Event, Reason: ack.NotAllowed}
	}
	r := *known
	if req.Request != "" && r.Request == req.Request {
		return r, nil
	}
	version := req.FencingVersion
	for _, s := range req.Steps {
		refused := &ack.RefusedError{Key: r.Key, State: r.State, Event: s.Event, Reason: ack.NotAllowed}
		if s.Event == ack.Reserve {
			if version != 0 && version != r.FencingVersion { // somebody has reserved it since the caller has seen it
				refused.Reason = ack.StaleOwner
				return *known, refused
			}
			if err := reserve(&r, req.Owner, now); err != nil {
				return *known, err
			}
			version = r.FencingVersion
			continue
		}
		isOwner := r.Owner == req.Owner && (r.Owner != "" || s.Event == ack.GiveUp)
		if r.FencingVersion != version || !isOwner && s.Event != ack.Reopen {
			refused.Reason = ack.StaleOwner
			return *known, refused
		}
		if allowed[transition{r.State, s.Event}] == nil || !step(&r, s, now) {
			return *known, refused
		}
		if s.Event == ack.Absent && req.Operator != "" {
			grantAttempt(&r.Terms, r.Attempts)
		}
	}
	if req.Operator != "" {
		r.Operator, r.OperatorReason, r.OperatorAt = req.Operator, req.Reason, now
	}
	r.Request = req.Request
	return r, nil
}

// reserve gives the message to a worker.
func reserve(r *ack.Record, owner string, now time.Time) error {
	switch {
	case allowed[transition{r.State, ack.Reserve}] == nil:
		return &ack.RefusedError{Key: r.Key, State: r.State, Event: ack.Reserve, Reason: ack.NotAllowed}
	case r.Owner != "" && r.LeaseUntil.After(now):
		return &ack.ReservedError{Key: r.Key, Until: r.LeaseUntil}
	case r.Owner != "":
		r.LeasesLost++
	}
	switch r.State {
	case ack.Received:
		r.State = ack.Reserved
	case ack.Reserved, ack.PendingEffect:
		if r.Unanswered && !isRepeatable(r, now) {
			r.State = ack.EffectIndeterminate
		}
	}
	r.Owner, r.ReservedAt, r.LeaseUntil = owner, now, now.Add(r.Terms.Lease)
	r.FencingVersion++
	return nil
}

// isRepeatable reports whether the latest attempt can be made again, although nobody knows how it has ended.
func isRepeatable(r *ack.Record, now time.Time) bool {
	hasKnownAge := !clockjump.IsAhead(r.KeySince, now) // otherwise the clock was set back, and the provider may have forgotten the key
	return isHarmless(r) || r.ProviderKey != "" && hasKnownAge && now.Before(r.KeySince.Add(r.Terms.ProviderWindow))
}

// step changes the record. It returns false if the step is not allowed.
func step(r *ack.Record, s ack.Step, now time.Time) bool {
	switch s.Event {
	case ack.Renew:
		r.LeaseUntil = now.Add(r.Terms.Lease)
		r.Renewals++
	case ack.GiveBack:
		r.Owner, r.LeaseUntil = "", time.Time{}
		r.Reason = cmp.Or(s.Value, r.Reason)
	case ack.Intent:
		if isHandedOver(r) {
			return false
		}
		r.State, r.Handoff, r.Denied, r.Unanswered = ack.PendingEffect, s.Value, false, false
	case ack.HandoffCommitted:
		if !r.Terms.HandoffIsComplete {
			return false
		}
		confirm(r, r.Handoff, now)
	case ack.AttemptBegun:
		switch {
		case isExhausted(r), r.State == ack.Reserved && isHandedOver(r):
			return false
		case r.Unanswered && (!isRepeatable(r, now) || s.ProviderKey != r.ProviderKey):
			return false
		}
		if s.ProviderKey != r.ProviderKey {
			r.ProviderKey, r.KeySince = s.ProviderKey, now
		}
		r.Doubtful = r.Unanswered && !isHarmless(r)
		r.Attempt, r.Unanswered, r.Denied = s.Value, true, false
		r.AttemptedAt = now
		r.Attempts++
	case ack.Evidenced, ack.Found:
		confirm(r, s.Value, now)
	case ack.Denied:
		deny(r, s.Value)
	case ack.ResponseLost:
		r.State, r.Reason = ack.EffectIndeterminate, s.Value
	case ack.Interrupted:
		if !r.Unanswered || !isHarmless(r) {
			return false
		}
		r.Unanswered, r.Reason = false, s.Value
		r.Attempts--
	case ack.Absent:
		r.State, r.Unanswered, r.Doubtful, r.Denied = ack.Reserved, false, false, true
		if isHandedOver(r) {
			rejectHandoff(r, "")
		}
	case ack.LocalCommitted:
		if r.Reference != "" && r.Reference != s.Value {
			return false
		}
		if r.Reference == "" {
			r.CommittedAt = now
		}
		r.Reference = s.Value
	case ack.Acknowledging:
		if r.Reference == "" {
			return false
		}
		r.State, r.AcknowledgeAt = ack.AcknowledgmentPending, now
	case ack.AcknowledgmentConfirmed:
		r.State, r.AcknowledgedAt, r.Owner, r.LeaseUntil = ack.Acknowledged, now, "", time.Time{}
		r.AcknowledgedDelivery = s.Value
	case ack.AcknowledgmentFailed:
		r.Reason = s.Value
	case ack.GiveUp:
		r.State, r.Reason = ack.TerminalFailure, s.Value
	case ack.DeadLettered:
		r.Evidence, r.EvidencedAt = s.Value, now
	case ack.Reopen:
		if !r.CanReopen() {
			return false
		}
		reopen(r, now)
	default:
		return false
	}
	return true
}

// reopen gives a record new attempts. It keeps Denials, so that no idempotency key of a denied attempt is used again, and the fencing
// version, so that no earlier worker becomes current again.
func reopen(r *ack.Record, now time.Time) {
	r.State = ack.Reserved
	r.Attempts = 0
	r.Owner = ""
	r.ReservedAt = now
	r.LeaseUntil = time.Time{}
	r.Evidence = "" // the id of its dead letter
	r.EvidencedAt = time.Time{}
}

// deny records that the latest attempt had no effect.
func deny(r *ack.Record, reason string) {
	r.Reason = reason
	if r.Doubtful && !isHandedOver(r) { // the refusal says nothing about the attempt before, so the doubt and the provider key stay
		r.State = ack.Reserved
		return
	}
	r.Unanswered = false
	r.Denied = true
	r.Denials++
	switch {
	case isHandedOver(r):
		rejectHandoff(r, reason)
	case isExhausted(r):
		r.State = ack.TerminalFailure
	default:
		r.State = ack.Reserved
	}
}

func rejectHandoff(r *ack.Record, reason string) {
	r.State = ack.TerminalFailure
	r.Reason = cmp.Or(reason, "the local transaction is committed, and its handoff was rejected")
}

func confirm(r *ack.Record, evidence string, now time.Time) {
	r.State, r.Evidence, r.EvidencedAt, r.Unanswered, r.Doubtful, r.Denied = ack.EffectConfirmed, evidence, now, false, false, false
}

// maxClockSkew is how far a broker's clock may be ahead of both the store's and the worker's.
const maxClockSkew = 24 * time.Hour

// isOtherPublication reports whether the record belongs to another message that had the same position in a stream.
func isOtherPublication(r ack.Record, req ack.AdmitDelivery) bool {
	if !req.KeyIsPosition || req.PublishedAt.IsZero() {
		return false
	}
	if !r.PublishedAt.IsZero() {
		return !r.PublishedAt.Equal(req.PublishedAt.Truncate(time.Microsecond))
	}
	// Older releases don't store the broker's time. A message can't have been received before it was published, but clocks differ.
	otherContent := slices.ContainsFunc(req.Fingerprints, func(f ack.Fingerprint) bool { return f.Version == r.Fingerprint.Version && f != r.Fingerprint })
	if otherContent {
		return req.PublishedAt.After(r.ReceivedAt)
	}
	return req.PublishedAt.Sub(latest(r.ReceivedAt, r.DeliveryEnds)) > maxClockSkew
}

// A call that a job has given up on can still be on its way, or be running in the other system.
const (
	// callDelay is how long that is assumed after the call has returned, or its time is over.
	callDelay = time.Minute
	// longestCall limits how long it is assumed for a worker that has lost its job. Its context has ended with the lease.
	longestCall = 10 * time.Minute
)

// isCall reports whether a record is that of a flow's call, and not of a message.
func isCall(key string) bool {
	_, _, ok := jobstep.ParseCallKey(key)
	return ok
}

// admitCall is [Admit] for a call whose job holds its lease. The request's attempt begins only if no earlier one may
// have happened. The lease shows that an earlier attempt without an answer has lost its job, so it becomes
// indeterminate at once.
func admitCall(known *ack.Record, req ack.AdmitDelivery, now time.Time) ack.Record {
	var r ack.Record
	if known != nil {
		r = *known
	}
	switch {
	case req.Request != "" && r.Request == req.Request:
	case r.State == ack.Reserved && r.Unanswered:
		end := r.LeaseUntil
		if limit := now.Add(longestCall); end.After(limit) {
			end = limit
		}
		r.State = ack.EffectIndeterminate
		r.DeliveryEnds = latest(now, end).Add(callDelay)
		r.LeasesLost++
		r.FencingVersion++
		step(&r, ack.Step{Event: ack.GiveBack}, now)
	case req.Attempt != "" && (known == nil || r.State == ack.Reserved):
		r, _ = admit(known, req, now)
		if r.Attempt == req.Attempt {
			r.ProviderKey = req.Job.ProviderKey
			r.Reason = ""
		}
	}
	return finishCall(r, now)
}

// advanceCall is [Advance] for the record of a call. While that is indeterminate, DeliveryEnds is the time until which
// the request may still reach the other system.
func advanceCall(known *ack.Record, req ack.RecordEvidence, now time.Time) (ack.Record, error) {
	r, err := advance(known, req, now)
	if err != nil {
		return r, err
	}
	if r.State == ack.EffectIndeterminate && known.State != ack.EffectIndeterminate {
		r.DeliveryEnds = now.Add(callDelay)
	}
	return finishCall(r, now), nil
}

// finishCall ends the record of a confirmed call. No broker waits for an acknowledgment, and the job may never run again.
func finishCall(r ack.Record, now time.Time) ack.Record {
	if r.State != ack.EffectConfirmed {
		return r
	}
	for _, s := range []ack.Step{{Event: ack.LocalCommitted, Value: r.Evidence}, {Event: ack.Acknowledging}, {Event: ack.AcknowledgmentConfirmed}} {
		step(&r, s, now)
	}
	return r
}
