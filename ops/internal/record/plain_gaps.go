package record

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// The public methods of an adapter can't answer the reads in this file. The first ones only add details or further
// matches, so they return nothing, and the console shows the rest.

func (plainReader) ListProcesses(context.Context, time.Time, string) ([]inspect.Process, string, error) {
	return nil, "", nil
}

func (plainReader) ListLeaseHolders(context.Context, []countersign.Scope, time.Time) ([]string, error) {
	return nil, nil
}

func (plainReader) ReadWaits(context.Context, []occurrence.Occurrence) (map[string]inspect.JobWait, error) {
	return nil, nil
}

func (plainReader) FindJobsAhead(context.Context, []occurrence.Occurrence) (map[string]occurrence.Occurrence, error) {
	return nil, nil
}

func (plainReader) ReadFailures(context.Context, occurrence.ReadOccurrence) ([]failurelog.Failure, error) {
	return nil, nil
}

func (plainReader) ReadErrorsOfCalls(context.Context, []countersign.Scope, []ack.Record) (map[string]string, error) {
	return nil, nil
}

func (plainReader) ReadDoubts(context.Context, []occurrence.ReadOccurrence) (map[string]string, error) {
	return nil, nil
}

func (plainReader) ReadFlowNotes(context.Context, []occurrence.Occurrence) (map[string]inspect.FlowNote, error) {
	return nil, nil
}

func (plainReader) FindOldSteps(context.Context, []occurrence.ReadOccurrence, time.Time) (map[string]inspect.OldStep, error) {
	return nil, nil
}

func (plainReader) RecentTicks(context.Context, []inspect.ScheduleName, int) (map[inspect.ScheduleName][]time.Time, error) {
	return nil, nil
}

func (plainReader) ReadCommitTimes(context.Context, string, uint64, int) (map[uint64]time.Time, error) {
	return nil, nil
}

func (plainReader) NameJobs(context.Context, []countersign.Scope, []string) ([]occurrence.Occurrence, []string, error) {
	return nil, nil, nil
}

func (plainReader) NameEffects(context.Context, []inspect.EffectRef) (map[inspect.EffectRef]string, error) {
	return nil, nil
}

func (plainReader) FindJobsOfWorker(context.Context, []countersign.Scope, string, int) ([]occurrence.Occurrence, error) {
	return nil, nil
}

func (plainReader) FindRefused(context.Context, string) ([]ack.RefusedDelivery, error) {
	return nil, nil
}

func (plainReader) FindByPrefix(context.Context, string, int) (inspect.Found, error) {
	return inspect.Found{}, nil
}

func (plainReader) FindGeneratedIDs(context.Context, []occurrence.ReadOccurrence) (map[string]bool, error) {
	return nil, nil
}

func (plainReader) FindJobByToken(context.Context, []countersign.Scope, inspect.FindToken) ([]countersign.Subject, error) {
	return nil, nil
}

func (plainReader) FindDeliveryByToken(context.Context, inspect.FindToken) ([]countersign.Subject, error) {
	return nil, nil
}

func (plainReader) FindEffectByToken(context.Context, inspect.FindToken) ([]countersign.Subject, error) {
	return nil, nil
}

func (plainReader) FindRequestsByKey(context.Context, string, int) ([]countersign.Subject, error) {
	return nil, nil
}

// The other reads are refused, because an empty result would be wrong.

func (p plainReader) ReadUsage(context.Context, inspect.Usage) (inspect.Usage, error) {
	return inspect.Usage{}, Unsupported(p.db, "a list of the features in use")
}

func (p plainReader) ListLatestFailures(context.Context, inspect.ListJobs) ([]occurrence.Occurrence, bool, error) {
	return nil, false, Unsupported(p.db, "a list of the latest failures")
}

func (p plainReader) ListEffects(context.Context, inspect.ListEffects) ([]inspect.Effect, string, error) {
	return nil, "", Unsupported(p.db, "a list of pending effects")
}

func (p plainReader) ListOwners(context.Context, inspect.ListOwners) ([]durable.Head, error) {
	return nil, Unsupported(p.db, "a list of owners")
}

func (p plainReader) CountOutcomes(context.Context, inspect.CountOutcomes) (inspect.OutcomeReport, error) {
	return inspect.OutcomeReport{}, Unsupported(p.db, "a count of outcomes")
}

func (p plainReader) FindFailureStreaks(context.Context, []countersign.Scope, int) ([]inspect.FailureStreak, error) {
	return nil, Unsupported(p.db, "a search for failed flows")
}

func (p plainReader) ReadNamedLimits(context.Context, string) ([]inspect.NamedLimit, error) {
	return nil, Unsupported(p.db, "named limits")
}

func (p plainReader) ReadLimitKeys(context.Context, inspect.NamedLimit, []string) ([]inspect.LimitKeyUse, error) {
	return nil, Unsupported(p.db, "named limits")
}

func (p plainReader) SampleLimitKeys(context.Context, inspect.NamedLimit) ([]inspect.LimitKeyUse, bool, error) {
	return nil, false, Unsupported(p.db, "named limits")
}

func (p plainReader) FindTicks(context.Context, countersign.Scope, occurrence.Schedule, inspect.Depth) ([]string, bool, error) {
	return nil, false, Unsupported(p.db, "a search for the jobs of a schedule")
}

func (p plainReader) FindSent(context.Context, inspect.FindSent) (inspect.Sent, error) {
	return inspect.Sent{}, Unsupported(p.db, "a search for outbox messages by their cause")
}

func (p plainReader) Scan(context.Context, []countersign.Scope, string) ([]countersign.Subject, error) {
	return nil, Unsupported(p.db, "Scan")
}

func (p plainReader) ScanNames(context.Context, []countersign.Scope, string, []countersign.Subject) (inspect.Scanned, error) {
	return inspect.Scanned{}, Unsupported(p.db, "Scan")
}

func (p plainReader) ScanUnlinked(context.Context, []countersign.Scope, func(inspect.UnlinkedMessage)) error {
	return Unsupported(p.db, "Scan")
}

func (p plainReader) ScanSteps(context.Context, string) ([]receipt.Key, error) {
	return nil, Unsupported(p.db, "Scan")
}

func (p plainReader) ScanJobs(context.Context, []countersign.Scope, func(inspect.LinkedJob)) error {
	return Unsupported(p.db, "the erasure of a tenant")
}

func (p plainReader) ScanSent(context.Context, func(inspect.SentMessage)) error {
	return Unsupported(p.db, "the erasure of a tenant")
}

func (p plainReader) ScanReceived(context.Context, func(id string) bool) ([]countersign.Subject, error) {
	return nil, Unsupported(p.db, "the erasure of a tenant")
}

func (p plainReader) ListUnpaused(context.Context, countersign.Scope) ([]string, error) {
	return nil, Unsupported(p.db, "the erasure of a tenant")
}
