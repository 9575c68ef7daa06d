package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
)

// A Reader has all reads of operators. It serves one look at a store, in one goroutine: it remembers the queues. Jobs
// come without payloads and receipts, unless a method says otherwise.
//
// There are two. The engine's comes from storereader.New. Its reads don't grow with the queues, and the rows that it
// reads don't grow with the finished records. The plain reader of package ops serves adapters through their public
// methods. It leaves out the details that those don't tell, and refuses the lists and searches that they can't answer.
type Reader interface {
	// The store as a whole.

	// Now returns the store's time.
	Now(ctx context.Context) (time.Time, error)

	// Backlog returns the unfinished work, with its counts and details.
	Backlog(ctx context.Context, req ReadBacklog) (Backlog, error)

	// ListQueues returns all queues, whatever a wrapper shows.
	ListQueues(ctx context.Context) ([]countersign.Scope, error)

	// ReadUsage returns known with the features added that have a record. It makes one request, which reads at most two
	// rows of each table, and none for the features that are known.
	ReadUsage(ctx context.Context, known Usage) (Usage, error)

	// ListLeaseHolders returns the sorted names of the workers whose leases have not ended. It looks at all leases of
	// the queues.
	ListLeaseHolders(ctx context.Context, scopes []countersign.Scope, now time.Time) ([]string, error)

	// Lists.

	// ListJobs returns a page of the jobs in one state, in one order over all queues.
	ListJobs(ctx context.Context, req ListJobs) (occurrence.Page, error)

	// ListLatestFailures returns the retrying jobs that have begun to fail last, the latest first. It uses the triggers
	// and the Limit of the request, and compares Since and Until with the first failure. hasMore is true if there can
	// be others.
	ListLatestFailures(ctx context.Context, req ListJobs) (jobs []occurrence.Occurrence, hasMore bool, err error)

	// ListEffects returns a page of the effects that have no receipt and are not parked, without payloads. A page
	// before the last can be empty.
	ListEffects(ctx context.Context, req ListEffects) (effects []Effect, next string, err error)

	// ListOwners returns owners in the order of their ids, without those of the outbox. Only the last page is short.
	ListOwners(ctx context.Context, req ListOwners) ([]durable.Head, error)

	// ReadPartitions returns what each request finds: by Key, with Source or After. All have the first one's Limit,
	// Source and Skipped, which needs a Source.
	ReadPartitions(ctx context.Context, reqs []eventlog.ReadPartitions) (map[eventlog.ObserverKey][]eventlog.Partition, error)

	// CountOutcomes counts the jobs that have ended in a period. The number of rows that it reads is bounded, whatever
	// the number of jobs. The result says which counts are therefore partial.
	CountOutcomes(ctx context.Context, req CountOutcomes) (OutcomeReport, error)

	// FindFailureStreaks returns a streak for each kind whose latest flows in these queues have all failed, sorted by
	// kind. It passes over cancelled flows. length is the number of flows in a streak, and is at least 1.
	//
	// It leaves a kind out if it finds a flow that began among those of the streak, and that still waits.
	FindFailureStreaks(ctx context.Context, scopes []countersign.Scope, length int) ([]FailureStreak, error)

	// Details of known records.

	// FindJobsAt returns those of these jobs that exist.
	FindJobsAt(ctx context.Context, jobs []occurrence.ReadOccurrence) ([]occurrence.Occurrence, error)

	// ReadJob returns a job with its payload and its receipts. hasAllReceipts is false if there can be more in other
	// namespaces.
	ReadJob(ctx context.Context, job occurrence.ReadOccurrence) (o occurrence.Occurrence, hasAllReceipts bool, err error)

	// ReadPayloadStarts returns the first bytes of the payloads of those of these jobs that exist, by their ids.
	ReadPayloadStarts(ctx context.Context, jobs []occurrence.ReadOccurrence, length int) (map[string]string, error)

	// ReadWaits returns why the waiting ones among some jobs wait, by their ids. A running job that has had a failure
	// has an entry too: its Reason is retrying or held, or empty if it has recovered. ReadWaits leaves out jobs that
	// have moved on since they were read. It reads nothing if no job needs an entry, and its reads grow only with the
	// longest chain of flows that wait for each other.
	ReadWaits(ctx context.Context, jobs []occurrence.Occurrence) (map[string]JobWait, error)

	// FindJobsAhead returns the job that must end before each of these can begin, by the id of the job behind it. It
	// takes a fixed number of reads, however many jobs have their order keys.
	FindJobsAhead(ctx context.Context, jobs []occurrence.Occurrence) (map[string]occurrence.Occurrence, error)

	// ReadFailures returns the recent failures of a job, the oldest first. A job that is completed, cancelled or gone
	// has none.
	ReadFailures(ctx context.Context, job occurrence.ReadOccurrence) ([]failurelog.Failure, error)

	// ReadErrorsOfCalls returns the errors that have put some calls in doubt, by their keys. It leaves out the calls
	// whose jobs are in none of the scopes, and those without a stored error, as after a crash.
	ReadErrorsOfCalls(ctx context.Context, scopes []countersign.Scope, calls []ack.Record) (map[string]string, error)

	// ReadDoubts is ReadErrorsOfCalls for all calls of some jobs.
	ReadDoubts(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]string, error)

	// ReadFlowNotes returns the notes of some flows, by their ids. It reads no history, and its reads don't grow with
	// the flows.
	ReadFlowNotes(ctx context.Context, flows []occurrence.Occurrence) (map[string]FlowNote, error)

	// FindOldSteps returns the result of [FindOldStep] for those of the flows that have one, by their ids.
	FindOldSteps(ctx context.Context, flows []occurrence.ReadOccurrence, now time.Time) (map[string]OldStep, error)

	// ReadUndos returns the result of [UndosOf] for those of the flows that have a history, by their ids.
	ReadUndos(ctx context.Context, flows []occurrence.ReadOccurrence) (map[string]Undos, error)

	// RecentTicks returns the times of each schedule's ticks that are among the last jobs of its trigger, in no order.
	// It looks at limit jobs in each state, so other jobs of the trigger can hide ticks.
	RecentTicks(ctx context.Context, schedules []ScheduleName, limit int) (map[ScheduleName][]time.Time, error)

	// ReadCommitTimes returns when an owner's records after a position were committed, or its snapshot, by their
	// positions.
	ReadCommitTimes(ctx context.Context, owner string, after uint64, limit int) (map[uint64]time.Time, error)

	// NameJobs returns the jobs with these ids in some queues, except the erased ones. Only their ID, Trigger and
	// IdempotencyID are set.
	NameJobs(ctx context.Context, scopes []countersign.Scope, ids []string) (jobs []occurrence.Occurrence, erased []string, err error)

	// NameEffects returns the kinds of those of these effects that are stored.
	NameEffects(ctx context.Context, effects []EffectRef) (map[EffectRef]string, error)

	// Limits.

	// ReadSettings returns the settings of all triggers in some queues, in no particular order. It reads no jobs.
	ReadSettings(ctx context.Context, scopes []countersign.Scope) ([]TriggerSettings, error)

	// ReadNamedLimits returns the limits of an event store that some kind uses, sorted by name.
	ReadNamedLimits(ctx context.Context, eventStore string) ([]NamedLimit, error)

	// ReadLimitKeys returns one entry for each key, also for one that is not in use.
	ReadLimitKeys(ctx context.Context, limit NamedLimit, keys []string) ([]LimitKeyUse, error)

	// SampleLimitKeys returns the stored keys of a limit. Of very many, it returns the first ones, and those of the
	// jobs that run or are due next.
	SampleLimitKeys(ctx context.Context, limit NamedLimit) (keys []LimitKeyUse, isCut bool, err error)

	// Searches.

	// FindJobs returns the jobs that have this idempotency id, those with this unique key, the unfinished ones with
	// this order key, and the queues that have a trigger with this name: see [IsNamed]. For a unique key, it looks at
	// the jobs of the key's trigger.
	FindJobs(ctx context.Context, scopes []countersign.Scope, id string, depth Depth) (FoundJobs, error)

	// FindJobsByID returns jobs whose ids begin with these lower-case hexadecimal digits.
	FindJobsByID(ctx context.Context, scopes []countersign.Scope, prefix string, limit int) ([]occurrence.Occurrence, error)

	// FindJobsOfWorker returns jobs that are leased to the listed workers with this name, or to those of the processes
	// or the host with it. Only if there is such a worker, it looks at all leases.
	FindJobsOfWorker(ctx context.Context, scopes []countersign.Scope, name string, limit int) ([]occurrence.Occurrence, error)

	// FindSchedules returns the schedules with this id, by their queues.
	FindSchedules(ctx context.Context, scopes []countersign.Scope, id string) (map[countersign.Scope]occurrence.ScheduleStatus, error)

	// FindTicks returns the ids of the jobs that a schedule has recorded, and that are not pruned. It looks at the jobs
	// of the queue. isPartial says that the depth has left some of those out.
	FindTicks(ctx context.Context, scope countersign.Scope, s occurrence.Schedule, depth Depth) (ids []string, isPartial bool, err error)

	// FindRefused returns a refused delivery of each gate that has one with this key.
	FindRefused(ctx context.Context, key string) ([]ack.RefusedDelivery, error)

	// FindByPrefix returns records whose ids begin with prefix: at most limit of each kind. Those with just that id can
	// be missing.
	FindByPrefix(ctx context.Context, prefix string, limit int) (Found, error)

	// FindCaused returns jobs that something has recorded.
	FindCaused(ctx context.Context, req FindCaused) (Caused, error)

	// FindSent returns the effects that have a stored cause. No index leads to them. So the first call reads the
	// pending effects and the newest published ones, and all calls of the reader share these rows.
	FindSent(ctx context.Context, req FindSent) (Sent, error)

	// FindGeneratedIDs returns the ids of those of these jobs to which the application has given no id.
	FindGeneratedIDs(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]bool, error)

	// Scan looks at the names of all records, and returns those that have id as a part of one, and what these have
	// caused.
	Scan(ctx context.Context, scopes []countersign.Scope, id string) ([]countersign.Subject, error)

	// Searches by a token, which is an id under which another system knows a record. No index leads from a token to its
	// record. So each method goes through the unfinished records and then the latest finished ones, until it has a
	// match.

	// FindJobByToken returns the job with this GlobalID, or the job whose step or call has this key or this evidence. A
	// call comes after its job.
	FindJobByToken(ctx context.Context, scopes []countersign.Scope, req FindToken) ([]countersign.Subject, error)

	// FindDeliveryByToken returns the delivery or the call that has this provider key or this evidence.
	FindDeliveryByToken(ctx context.Context, req FindToken) ([]countersign.Subject, error)

	// FindEffectByToken returns the effect that is published under this id, or those that have it as their own.
	FindEffectByToken(ctx context.Context, req FindToken) ([]countersign.Subject, error)

	// FindRequestsByKey returns the HTTP requests of all callers that have this Idempotency-Key. It looks at the first
	// limit requests, in the order of their routes and callers. FindJobByToken also returns a request, if it has
	// recorded one of the jobs.
	FindRequestsByKey(ctx context.Context, key string, limit int) ([]countersign.Subject, error)

	// Erasure. The scans read whole tables in pages.

	// ScanNames is [Reader.Scan]. It also follows what the known records have caused, and need not return those again.
	ScanNames(ctx context.Context, scopes []countersign.Scope, id string, known []countersign.Subject) (Scanned, error)

	// ReadErasable returns those of these jobs that exist.
	ReadErasable(ctx context.Context, jobs []occurrence.ReadOccurrence) ([]ErasableJob, error)

	// ScanUnlinked visits the outbox messages that no cause may lead to: they have none, or it is a job that was pruned
	// or erased.
	ScanUnlinked(ctx context.Context, scopes []countersign.Scope, visit func(UnlinkedMessage)) error

	// ScanSteps reads the names of all steps that can have a result, and returns those that have the id as a part, job
	// by job.
	ScanSteps(ctx context.Context, id string) ([]receipt.Key, error)

	// ScanJobs visits the jobs of some queues, those of each queue in the order of their numbers.
	ScanJobs(ctx context.Context, scopes []countersign.Scope, visit func(LinkedJob)) error

	// ScanSent visits all outbox messages, except those of erased owners.
	ScanSent(ctx context.Context, visit func(SentMessage)) error

	// ScanReceived returns the messages and deliveries, including calls, whose ids isWanted accepts.
	ScanReceived(ctx context.Context, isWanted func(id string) bool) ([]countersign.Subject, error)

	// ListEventStoresWith returns the event stores in which a namespace has a queue or events.
	ListEventStoresWith(ctx context.Context, namespace string) ([]string, error)

	// HasRecords reports whether a namespace has a job, a schedule or events. It needs only indexes.
	HasRecords(ctx context.Context, ns countersign.Namespace) (bool, error)

	// ListUnpaused returns the triggers of a queue that no operator has paused.
	ListUnpaused(ctx context.Context, scope countersign.Scope) ([]string, error)
}

// A Port is a [port.Port] with the operations for operators. Every port of the engine is one.
type Port interface {
	port.Port
	Eraser
	NewJobs
	Labels
	KindPauses

	// ReaderSource returns what storereader.New makes the engine's [Reader] of. The port does not make the reader
	// itself, because every program would then compile it.
	ReaderSource() (driver.Driver, ReceiptOpener)

	// ReadTime returns the store's time.
	ReadTime(ctx context.Context) (time.Time, error)

	// ListProcesses returns a page of the processes and of the remote workers that have a stream, in no particular
	// order. now is the store's time. after is "" for the first page, and next for the last one.
	ListProcesses(ctx context.Context, now time.Time, after string) (page []Process, next string, err error)

	// ListSent returns all stored effects with their payloads, in no particular order: those of relay.Send and those
	// of owners. Their status says nothing about attempts and receipts. It reads the whole outbox, so it is for tests.
	ListSent(ctx context.Context) ([]Effect, error)

	// ErasePartition erases the errors of a partition and of the events that were skipped in it. If there were any, it records the act.
	ErasePartition(ctx context.Context, key eventlog.ObserverKey, source string, act audit.Act) error

	// EraseOutboxMessage deletes one effect with its receipt and its errors, and records the act. It refuses one that is pending.
	EraseOutboxMessage(ctx context.Context, owner, id string, act audit.Act) (found bool, err error)

	// ChangeNamedLimit stores what the request decides under the limit's lock, with its act. Waiting workers learn of it.
	ChangeNamedLimit(ctx context.Context, req ChangeNamedLimit) (found bool, err error)

	// CountBehind returns what waits behind each of these queued effects, which have different owners. It reads a limited number of rows
	// for all of them together.
	CountBehind(ctx context.Context, effects []Effect) ([]Behind, error)

	// LowerPruneMarks lowers the marks that lie in the future to the store's time, and returns them, also after an error. If there
	// are any, it records the act.
	LowerPruneMarks(ctx context.Context, req LowerPruneMarks) ([]PruneMark, error)
}

// A ReceiptOpener decrypts the responses of receipts that were read.
type ReceiptOpener interface {
	OpenReceipts(ctx context.Context, all []receipt.Receipt) error
}

// Of returns the port of db. If db is not built on the engine, the error is a [*port.HiddenError].
func Of(db any) (Port, error) { return port.Require[Port](db) }

// ReadTime returns the time of a store. Ages count by that time, from which this machine's clock can differ. If db is
// not built on the engine, the result is this machine's.
func ReadTime(ctx context.Context, db any) (time.Time, error) {
	p, ok := port.Of(db).(Port)
	if !ok {
		return time.Now(), nil
	}
	return p.ReadTime(ctx)
}
