package ack

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/ack/internal/letters"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
)

// A consumer is what a [Gate] and [Once] share. It implements [receiver.Consumer], and package receiver has its loop.
type consumer struct {
	options   receiver.Options
	handle    func(ctx context.Context, d Delivery) // gets a *heldDelivery if the loop holds it
	recorder  recorder
	subjectOf func(m Message) countersign.Subject // for the log

	letters           letters.Store
	hasOwnDeadLetters bool // a gate's contract keeps rejected messages
}

// Options are the options of a [Gate] and of [Once]. The zero value is useful. A service of package app changes some
// defaults: see [Gate.Run] and [Once].
type Options struct {
	ID          string        // the first part of the worker's id in the ledger; a gate adds a random part for each delivery. Once ignores it
	Concurrency int           // how many messages are handled at the same time: see [Message].OrderKey; 0 is DefaultConcurrency
	StopTimeout time.Duration // how long handlers can finish after ctx has ended; 0 is DefaultStopTimeout

	// Logger gets no payload, and of a handler's error only what Contract.Redact allows: by default, its type. If it is nil,
	// warnings and errors go to [slog.Default].
	Logger *slog.Logger

	// ReconcileEvery is the time between two rounds of the reconciler: see [Gate.Reconcile]; 0 is DefaultReconcileEvery.
	ReconcileEvery time.Duration

	// KeepRefusals is how long pruning keeps the deliveries that Once has refused, and their dead letters; 0 is for ever. A gate
	// ignores it, and keeps them as long as its evidence.
	KeepRefusals time.Duration

	// PublishedNow lets retention forget the messages of Once that have no PublishedAt, as if each was published when
	// it was handled. A duplicate that comes after that is handled again. By default, their ids stay for ever. Set it
	// if a sender uses its ids again, or never repeats a message so late. Ids that were left before stay. A gate
	// ignores it.
	PublishedNow bool

	// MaxExtension is how long a delivery is extended for a slow handler of Once, or is held while the database is away; 0 is
	// DefaultMaxExtension. After that, the broker can give the message to somebody else. A delivery that may be the last one is held
	// for as long as the database is away. A gate takes its contract's lease or Cap if that is longer.
	MaxExtension time.Duration

	// AttemptLimit is how often the handler of Once may fail for a message; 0 is no limit. The message is then listed as
	// [Exhausted], and becomes a dead letter. The store counts the failures of all processes, but no outages, stops or crashes. With
	// a limit, the handler's context ends after MaxExtension, so that a handler that hangs fails too. A gate ignores it, and takes the
	// AttemptLimit of its contract. If the broker allows fewer deliveries, its limit wins, and Once logs a warning.
	AttemptLimit int

	// StoreErrorText stores the text of a handler's latest error with the body of its dead letter, after the contract's Redact. Only
	// operators who may see payloads can read it, and it is deleted with the letter. The ledger and the log still get only its type.
	//
	// With [Jobs] and [JobsOf], the text becomes part of the job's error, as with a worker, unless you have wrapped the [Delivery].
	StoreErrorText bool
}

// Defaults of [Options].
const (
	DefaultConcurrency    = 64
	DefaultStopTimeout    = 10 * time.Second
	DefaultReconcileEvery = time.Minute
	DefaultMaxExtension   = time.Hour
)

func (o Options) prepare() (Options, error) {
	if name := o.negativeField(); name != "" {
		return o, &countersign.MalformedError{Field: "option", Reason: "is negative: set ack.Options." + name + " to a positive value, or leave it out"}
	}
	if err := valid.RetentionPeriod("option KeepRefusals", o.KeepRefusals); err != nil {
		return o, err
	}
	if err := valid.Text("worker's id", o.ID, countersign.MaxIdentityBytes/2); err != nil {
		return o, err
	}
	if o.Concurrency == 0 {
		o.Concurrency = DefaultConcurrency
	}
	if o.StopTimeout == 0 {
		o.StopTimeout = DefaultStopTimeout
	}
	if o.ReconcileEvery == 0 {
		o.ReconcileEvery = DefaultReconcileEvery
	}
	if o.MaxExtension == 0 {
		o.MaxExtension = DefaultMaxExtension
	}
	if o.Logger == nil {
		o.Logger = slog.New(warnings{slog.Default().Handler()})
	}
	o.Logger = logging.Redacted(o.Logger)
	return o, nil
}

// negativeField returns the name of the first option that is negative, or "".
func (o Options) negativeField() string {
	switch {
	case o.Concurrency < 0:
		return "Concurrency"
	case o.StopTimeout < 0:
		return "StopTimeout"
	case o.ReconcileEvery < 0:
		return "ReconcileEvery"
	case o.KeepRefusals < 0:
		return "KeepRefusals"
	case o.MaxExtension < 0:
		return "MaxExtension"
	case o.AttemptLimit < 0:
		return "AttemptLimit"
	}
	return ""
}

// warnings is a handler that drops what is less than a warning.
type warnings struct{ slog.Handler }

func (w warnings) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && w.Handler.Enabled(ctx, level)
}

func (w warnings) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warnings{w.Handler.WithAttrs(attrs)}
}

func (w warnings) WithGroup(name string) slog.Handler { return warnings{w.Handler.WithGroup(name)} }

func (o Options) ofLoop(holdFor time.Duration, redact func(error) string) receiver.Options {
	return receiver.Options{Concurrency: o.Concurrency, StopTimeout: o.StopTimeout, HoldFor: holdFor, Logger: o.Logger, Redact: redact}
}

func (c *consumer) run(ctx context.Context, s Source) error {
	return receiver.Run[Message, Delivery](runner.InBackground(ctx), s, c, c.options)
}

// needsTurn reports whether the consumer keeps the order of the message.
func (m Message) needsTurn() bool { return m.OrderKey != "" && !m.OrderedBySource }

func (c *consumer) Describe(d Delivery, m Message) receiver.Message {
	described := receiver.Message{
		Key: m.Key, Size: len(m.Payload), ReceiveCount: m.ReceiveCount, IsLast: m.LastDelivery,
		PublishedAt: m.PublishedAt, Deadline: m.Deadline, ExpiresAt: m.ExpiresAt,
		IsKeptByBroker: m.Keeper.isBroker(), NeedsCopy: m.Keeper.allowsBody() && canVanish(d),
	}
	if m.needsTurn() {
		described.OrderKey = m.OrderKey
	}
	if isJob(d) { // its deadline is by the store's clock
		described.AckWait = occurrence.DefaultLease
		described.IsJob = true
	}
	return described
}

func (c *consumer) Handle(ctx context.Context, d Delivery) { c.handle(ctx, d) }

func (c *consumer) NewHandler(d Delivery, m Message) receiver.Handler {
	if m.needsTurn() && m.ReceiveCount > 1 { // the consumer before may have left a copy
		c.recorder.sweepCopies()
	}
	return &heldDelivery{consumer: c, original: d, message: m, handledAs: m.Key}
}

// newRefusal returns the request that lists a delivery as refused, and changes no record.
func newRefusal(scope string, m Message, why Refusal, reason string) AdmitDelivery {
	return AdmitDelivery{
		Request: rand.Text(), Key: keys.Refusal(scope, m.Key, m.ID), Delivery: keys.Identity(m.ID), KindSum: m.kindSum(),
		Malformed: reason, Refusal: why,
	}
}

// report lists the process of a consumer for operators, and also the job kinds that it takes from a source of [Jobs]: see [runner.Report].
func report(ctx context.Context, db any, kind registry.DutyKind, name string, s Source) (leave func()) {
	leaveAsConsumer := runner.Report(ctx, db, registry.Duty{Kind: kind, Names: []string{name}}, "")
	j, takesJobs := s.(*jobs)
	if !takesJobs {
		return leaveAsConsumer
	}
	scope := cmp.Or(j.claim.Scope, countersign.DefaultScope())
	duty := registry.Duty{Kind: registry.JobDuty, Scope: scope, Names: j.claim.Triggers, All: len(j.claim.Triggers) == 0}
	leaveAsWorker := runner.Report(ctx, j.queue, duty, j.claim.Worker)
	return func() {
		leaveAsWorker()
		leaveAsConsumer()
	}
}

// A message without a key can't be handled, but a later deployment may find one. So it becomes a dead letter, and its
// replay asks the source again: see [Envelope].NeedsKey. A wrong Key option affects all messages. If nobody kept them,
// it would drain the queue, so the consumer ends instead.

const reasonNoKey = "it has no key: let the source's option Key find one, and then replay it"

// Check implements [receiver.Consumer]. It refuses a message without a key that nobody would keep as a dead letter.
func (c *consumer) Check(ctx context.Context, m Message) error {
	if m.Key != "" || c.hasOwnDeadLetters {
		return nil
	}
	var remedy string
	switch {
	case m.Keeper == KeptByNobody:
		remedy = "turn DropRejected off"
	case m.Keeper == KeptByStore && c.letters.IsUnsupported(ctx):
		remedy = "use a database that keeps dead letters"
	default:
		return nil
	}
	return &countersign.MalformedError{
		Field: "message's key",
		Reason: "is empty, and nobody would keep the message, so it stays at its broker: " +
			"let the source's option Key find a key in every message, or " + remedy,
	}
}

// A heldDelivery is a [Delivery] whose answers go through the loop that holds it. It implements [receiver.Handler].
type heldDelivery struct {
	receiver.Held
	consumer *consumer
	original Delivery // of the source
	message  Message  // of the current try

	handledAs string // the key that the handler of Once got
	failures  int    // of that handler, with this delivery
	errorText string // of its latest failure, for the dead letter
	isSpared  bool   // it is the replay of a letter to which the watermark of that handler does not apply

	dataSubject datasubject.Slot // see [withLabel]
	logContext  logging.Context  // the context that the handler of Once has in the current try

	wasAttempted  atomic.Bool // the handler of a gate has begun with this delivery
	hasTriedToEnd bool        // see [Gate.endsUntried]
}

// heldOf returns the delivery of a gate's task as the loop holds it, or nil.
func heldOf(d Delivery) *heldDelivery {
	if rekeyed, ok := d.(rekeyedDelivery); ok {
		return heldOf(rekeyed.Delivery)
	}
	h, _ := d.(*heldDelivery)
	return h
}

func (h *heldDelivery) Message() Message { return h.message }

func (h *heldDelivery) Try(ctx context.Context) {
	payload := h.message.Payload
	if h.message.needsTurn() { // it is needed again if the handler changes it and fails
		h.message.Payload = bytes.Clone(payload)
	}
	h.consumer.handle(ctx, h)
	h.message.Payload = payload
}

func (h *heldDelivery) CountTry() { h.message.ReceiveCount = max(h.message.ReceiveCount, 1) + 1 }

func (h *heldDelivery) SetDeadline(deadline time.Time) { h.message.Deadline = deadline }

func (h *heldDelivery) Retire(ctx context.Context, reason string) error {
	return h.consumer.retire(withLabel(ctx, h), h, Exhausted, reason)
}

func (h *heldDelivery) StoreCopy(ctx context.Context) error {
	return h.consumer.recorder.storeCopy(withLabel(ctx, h), h)
}

func (h *heldDelivery) ID() string { return keys.Identity(h.message.ID) }

func (h *heldDelivery) Subject() countersign.Subject { return h.consumer.subjectOf(h.message) }

// withOrigin returns the context for all functions of the user that are called for a delivery. What they record or send has this
// cause. If the delivery is a job, what they send belongs to its tenant, and has its metadata.
func withOrigin(ctx context.Context, cause countersign.Subject, d Delivery) context.Context {
	if j := jobOf(d); j != nil {
		ctx = datasubject.WithTenant(meta.With(ctx, j.Meta), j.Scope.EventStore, j.Scope.Namespace)
	}
	return countersign.WithCause(withLabel(ctx, d), cause)
}

// withLabel returns a context with the data subject that the handler has named for a delivery, or will name. A held delivery keeps
// that, because its dead letter can be stored after the try. Until then, a job has its own subject.
func withLabel(ctx context.Context, d Delivery) context.Context {
	label := datasubject.Of(ctx)
	if j := jobOf(d); j != nil {
		label = datasubject.LabelToPassOn(j.Label, j.Scope.EventStore, j.Scope.Namespace)
	}
	if h := heldOf(d); h != nil {
		return datasubject.WithSlot(ctx, label, &h.dataSubject)
	}
	return datasubject.WithSlot(ctx, label, new(datasubject.Slot))
}

// restoreSubject names the data subject that is stored with a delivery's evidence, because its handler may not run
// again. ctx must come from [withLabel].
func restoreSubject(ctx context.Context, admitted Admitted) {
	if stored := datasubject.Parse(admitted.Label); stored.Subject != "" {
		datasubject.SlotOf(ctx).Fill(datasubject.Label{Subject: stored.Subject, Tenant: datasubject.Of(ctx).Tenant})
	}
}

// withTenantOf returns the logger for lines about a delivery. If that is a job, they name its tenant.
func withTenantOf(log *slog.Logger, d Delivery) *slog.Logger {
	if j := jobOf(d); j != nil {
		return jobhost.WithTenant(log, j.Scope)
	}
	return log
}

// These functions decide when a message is delivered again after a database outage, or after a failure in [Once].

// capOutageDelay returns the delay for a delivery that has met an outage, in place of the usual delay. A job keeps the
// usual one: its queue is a database too, and may be the one that needs the rest.
func capOutageDelay(d Delivery, usual time.Duration) time.Duration {
	if isJob(d) {
		return usual
	}
	capped := min(usual, receiver.MaxOutageDelay)
	if h := heldOf(d); h != nil {
		h.HoldLonger(usual - capped)
	}
	return capped
}

// isOutageLogged reports whether a message's try that has met an outage gets a warning. The first tries do, and then
// one in about ten minutes. With the short delay, a thousand waiting messages would otherwise log a hundred lines a
// second. A silent source keeps the usual delay between its deliveries, so each of these gets one warning.
func isOutageLogged(d Delivery, tries int) bool {
	if h := heldOf(d); h != nil && h.IsSourceSilent() {
		return !h.IsExtraTry()
	}
	const firstTries = 10
	const triesPerWarning = int(LongestRetry / receiver.MaxOutageDelay)
	return tries <= firstTries || tries%triesPerWarning == 0 || isJob(d)
}

// maxBlockingDelay limits the delay on a source that neither counts deliveries nor has deadlines, such as Watermill's.
// Its subscriber may wait for each answer, so the delay can hold up all other messages.
const maxBlockingDelay = 10 * time.Second

// failureDelay returns the delay after the handler of [Once] has failed so often in all processes.
func (h *heldDelivery) failureDelay(attempts int) time.Duration {
	byAttempts := retryDelay(attempts)
	byDeliveries := retryDelay(h.message.ReceiveCount) // that count includes the tries of a delivery that is held
	delivered := h.original.Message()
	switch {
	case delivered.LastDelivery:
		return byAttempts
	case delivered.ReceiveCount == 0 && delivered.Deadline.IsZero():
		return max(min(byAttempts, maxBlockingDelay), byDeliveries)
	case h.Limit() != 0, h.IsSourceSilent(): // the deliveries may end before the attempts do
		return max(byAttempts, byDeliveries)
	default: // an outage may have caused any number of deliveries
		return byAttempts
	}
}

// retryDelay returns the delay of [Once] after so many tries.
func retryDelay(tries int) time.Duration {
	return repeat.Delay(max(tries, 1), FirstRetry, LongestRetry)
}
