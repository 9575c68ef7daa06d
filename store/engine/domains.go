package engine

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/answers"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/owners"
	"github.com/countersign/countersign/store/engine/internal/projections"
	"github.com/countersign/countersign/store/engine/internal/prune"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/trigger"
)

// The domains are aliases, for which go doc shows no methods. The interfaces in their comments have them.

// Owners implements [durable.Store], [durable.StateStore] and [durable.Operations].
type Owners = owners.Owners

// Relays implements [relay.Store], [relay.Sender] and [relay.Operations].
type Relays = outbox.Relays

// Projections implements [projection.Store].
type Projections = projections.Projections

// Events implements [eventlog.Store], [eventlog.Indexer], [eventlog.Observers], [eventlog.ObserverDropper] and [receipt.Store].
type Events = events.Events

// Queues implements [trigger.Store], [occurrence.Queue], [occurrence.Operations], [occurrence.Schedules], [occurrence.Waker],
// [occurrence.Eraser], [occurrence.KeyFinder] and [occurrence.LimitConfigurer].
type Queues = jobs.Queues

// Ledger implements [ack.Ledger] and [ack.Operations].
type Ledger = ledger.Ledger

// Answers implements [once.Tx] in a transaction.
type Answers = answers.Answers

// AnswerReader implements [once.Answers].
type AnswerReader = answers.AnswerReader

// Retention implements [retention.Store], [retention.Erasures] and [once.Eraser].
type Retention = prune.Retention

// Acts implements [audit.Store].
type Acts = acts.Acts

// Keys implements [countersign.KeyStore]. Its method ConfirmKeyStore binds the database to a key store: see
// [countersign.ConfirmKeyStore].
type Keys = seal.Keys

var (
	_ ack.Ledger               = (*Ledger)(nil)
	_ ack.Operations           = (*Ledger)(nil)
	_ audit.Store              = (*Acts)(nil)
	_ countersign.KeyStore     = (*Keys)(nil)
	_ durable.Operations       = (*Owners)(nil)
	_ durable.StateStore       = (*Owners)(nil)
	_ durable.Store            = (*Owners)(nil)
	_ eventlog.Indexer         = (*Events)(nil)
	_ eventlog.ObserverDropper = (*Events)(nil)
	_ eventlog.Observers       = (*Events)(nil)
	_ eventlog.Store           = (*Events)(nil)
	_ occurrence.Eraser        = (*Queues)(nil)
	_ occurrence.Waker         = (*Queues)(nil)
	_ occurrence.Operations    = (*Queues)(nil)
	_ occurrence.Queue         = (*Queues)(nil)
	_ occurrence.Schedules     = (*Queues)(nil)
	_ once.Answers             = (*AnswerReader)(nil)
	_ once.Eraser              = (*Retention)(nil)
	_ once.Tx                  = (*Answers)(nil)
	_ projection.Store         = (*Projections)(nil)
	_ receipt.Store            = (*Events)(nil)
	_ relay.Operations         = (*Relays)(nil)
	_ relay.Sender             = (*Relays)(nil)
	_ relay.Store              = (*Relays)(nil)
	_ retention.Erasures       = (*Retention)(nil)
	_ retention.Store          = (*Retention)(nil)
	_ trigger.Store            = (*Queues)(nil)

	_ occurrence.KeyFinder       = (*Queues)(nil)
	_ occurrence.LimitConfigurer = (*Queues)(nil)
)
