package jobs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var featureCases = []suite.Case{
	{Group: "queues", Name: "only_missing_features_are_refused", Needs: []suite.Need{suite.NeedJobs}, Run: refuseMissingFeatures},
}

// A featureUse asks for a feature in one way. running is a job of trigger "a" under a lease, and another job of that trigger is due.
type featureUse struct {
	feature rules.Feature
	what    string
	send    func(s *session.Session, running occurrence.Claimed) error
}

var providerLimit = occurrence.LimitDefinition{Name: "provider", LimitOptions: occurrence.LimitOptions{Concurrency: 5}}

var featureUses = []featureUse{
	{rules.OrderKeys, "a record with an OrderKey", recordingWith(occurrence.Record{OrderKey: "key"})},
	{rules.UniqueKeys, "a record with a UniqueKey", recordingWith(occurrence.Record{UniqueKey: "key"})},
	{rules.UniqueKeys, "a record with Replace", recordingWith(occurrence.Record{UniqueKey: "key", Replace: true, MaxDelay: time.Minute})},
	{rules.NamedLimits, "a record with a LimitKey", recordingWith(occurrence.Record{LimitKey: "key"})},
	{rules.NamedLimits, "a claim with Limits", claimingWith(occurrence.ClaimOccurrences{Limits: map[string][]occurrence.LimitDefinition{"a": {providerLimit}}})},
	{rules.NamedLimits, "a release with Throttles", throttleProvider},
	{rules.NamedLimits, "a schedule with a LimitKey", scheduleWithLimitKey},
	{rules.GivingUp, "a claim with GivesUp", claimingWith(occurrence.ClaimOccurrences{Definitions: map[string]occurrence.Definition{"a": {GivesUp: true}}})},
	{rules.GivingUp, "the Run of a worker with OnGiveUp", runCompensatingWorker},
}

// refuseMissingFeatures asks for each feature that the harness lacks. The queue must refuse that, and stay as it is.
func refuseMissingFeatures(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 2})
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "a", "running", "due"))
	// Every worker says which of its triggers have no limits. That needs no feature.
	plain := occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Limits: map[string][]occurrence.LimitDefinition{"a": {}}}
	running := s.Send(model.Accepted, plain).Value.([]occurrence.Claimed)[0]
	for _, use := range featureUses {
		if h.HasFeature(use.feature) {
			continue
		}
		if err := use.send(s, running); !model.Is[*store.UnsupportedError](err) && !errors.Is(err, errNotApplicable) {
			t.Fatalf("the harness lacks %s, so %s must get a *store.UnsupportedError, got %v. Call rules.CheckRequest first in each method of the queue",
				use.feature, use.what, err)
		}
	}
	s.Exchange(occurrence.ReadOccurrence{Scope: sample.Queue, ID: occurrence.ID(sample.Queue, "a", refusedID)})
	s.CompareAll()
}

// RefusedFeatures returns those of some features that a queue refuses. It names no registered trigger, so it stores nothing.
func RefusedFeatures(ctx context.Context, queue occurrence.Queue, features []rules.Feature) (refused []rules.Feature) {
	records := map[rules.Feature]occurrence.Record{rules.NamedLimits: {LimitKey: "key"}, rules.OrderKeys: {OrderKey: "key"}, rules.UniqueKeys: {UniqueKey: "key"}}
	for _, feature := range features {
		var err error
		if r, isOfRecord := records[feature]; isOfRecord {
			err = sendRecord(ctx, queue, r)
		} else if feature == rules.GivingUp {
			_, err = queue.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Definitions: map[string]occurrence.Definition{"a": {GivesUp: true}}})
		}
		if model.Is[*store.UnsupportedError](err) {
			refused = append(refused, feature)
		}
	}
	return refused
}

// errNotApplicable says that the backend has no method for a [featureUse].
var errNotApplicable = errors.New("the backend lacks the method")

// refusedID is the idempotency id of the records that must be refused.
const refusedID = "refused"

// sendRecord returns the error of the request, or else that of its record.
func sendRecord(ctx context.Context, queue occurrence.Queue, r occurrence.Record) error {
	r.Trigger = "a"
	r.IdempotencyID = refusedID
	r.Payload = []byte("1")
	return model.RecordedAnswer(queue.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: sample.Queue, Records: []occurrence.Record{r}})).Err
}

func recordingWith(r occurrence.Record) func(*session.Session, occurrence.Claimed) error {
	return func(s *session.Session, _ occurrence.Claimed) error { return sendRecord(s.Context(), s.Store, r) }
}

func claimingWith(req occurrence.ClaimOccurrences) func(*session.Session, occurrence.Claimed) error {
	req.Scope = sample.Queue
	req.Worker = "w"
	return func(s *session.Session, _ occurrence.Claimed) error {
		_, err := s.Store.ClaimOccurrences(s.Context(), req)
		return err
	}
}

func throttleProvider(s *session.Session, running occurrence.Claimed) error {
	_, err := s.Store.ReleaseOccurrence(s.Context(), occurrence.ReleaseOccurrence{Scope: sample.Queue, Lease: running.Lease, Delay: time.Minute, Throttles: providerLimit.Name})
	return err
}

func scheduleWithLimitKey(s *session.Session, _ occurrence.Claimed) error {
	if !s.Met[suite.NeedSchedules] {
		return errNotApplicable
	}
	return s.Store.SetSchedule(s.Context(), occurrence.SetSchedule{Scope: sample.Queue, Schedule: occurrence.Schedule{ID: "s", Trigger: "a", Cron: "@daily", LimitKey: "key"}})
}

// runCompensatingWorker returns the error with which the worker ends. A worker that gets the due job has not been refused.
func runCompensatingWorker(s *session.Session, _ occurrence.Claimed) error {
	ctx, stop := context.WithTimeout(s.Context(), suite.Patience(s.T))
	defer stop()
	w := occurrence.NewWorker(session.GuardQueue(s.T, s.Store), sample.Queue, occurrence.WorkerOptions{})
	numberJob.Handle(w, func(context.Context, int64, occurrence.Claimed) error {
		stop()
		return nil
	})
	numberJob.OnGiveUp(w, func(context.Context, int64, occurrence.Claimed, occurrence.Occurrence) error { return nil })
	return fmt.Errorf("the worker has ended: %w", w.Run(ctx))
}
