package server

import (
	"context"
	"iter"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// Store is what every server needs.
type Store interface {
	occurrence.Queue
	trigger.Store
}

type operationsStore interface {
	ObserveOccurrences(ctx context.Context, req occurrence.ObserveOccurrences) iter.Seq2[occurrence.Snapshot, error]
	RetryQuarantined(ctx context.Context, req occurrence.RetryQuarantined) (occurrence.Settled, error)
	CancelOccurrence(ctx context.Context, req occurrence.CancelOccurrence) (occurrence.Settled, error)
}

type eventStore interface {
	RegisterEventTypes(ctx context.Context, req eventlog.RegisterEventTypes) (eventlog.Registered, error)
	AppendEvents(ctx context.Context, req eventlog.AppendEvents) (eventlog.Appended, error)
	ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error)
}

// A backend is a store with its optional parts, which are nil if it lacks them.
type backend struct {
	Store
	operations operationsStore
	events     eventStore
	receipts   receipt.Store
	limits     occurrence.LimitConfigurer
	transactor store.Transactor
	schedules  occurrence.Schedules
	workers    registry.Workers
}

// backendOf finds the parts of a store.
func backendOf(db Store) backend {
	b := backend{Store: db}
	b.operations, _ = db.(operationsStore)
	b.events, _ = db.(eventStore)
	b.receipts, _ = db.(receipt.Store)
	b.limits, _ = db.(occurrence.LimitConfigurer)
	b.schedules, _ = db.(occurrence.Schedules)
	if store.CapabilitiesOf(db).Transactions {
		b.transactor, _ = db.(store.Transactor)
	}
	b.workers, _ = port.WorkersOf(db)
	return b
}

// A capability is a group of calls that a server can lack.
type capability string

const (
	occurrences        capability = "occurrences"
	operations         capability = "operations"
	attendance         capability = "attendance"
	recovery           capability = "recovery"
	attendedClaims     capability = "attended-claims"
	events             capability = "events"
	effectReceipts     capability = "effect-receipts"
	namedLimits        capability = "limits"
	limitConfiguration capability = "limit-configuration"
	schedules          capability = "schedules"
	flows              capability = "flows"
)

var allCapabilities = []capability{
	occurrences, operations, attendance, recovery, attendedClaims, events, effectReceipts, namedLimits, limitConfiguration,
	schedules, flows,
}

func (b backend) has(c capability) bool {
	switch c {
	case operations:
		return b.operations != nil
	case attendance, recovery, attendedClaims:
		return b.workers != nil
	case events:
		return b.events != nil
	case effectReceipts:
		return b.receipts != nil
	case limitConfiguration:
		return b.limits != nil
	case schedules:
		return b.schedules != nil
	default:
		return true
	}
}

// require returns a [*store.UnsupportedError] if the store lacks a capability.
func (b backend) require(c capability) error {
	if !b.has(c) {
		return &store.UnsupportedError{Capability: string(c)}
	}
	return nil
}

func (c *call) readCapabilities(context.Context, *pb.ReadCapabilitiesRequest) (*pb.ReadCapabilitiesResponse, error) {
	caller := c.caller()
	res := &pb.ReadCapabilitiesResponse{Caller: caller.Name}
	for _, offered := range allCapabilities {
		// A worker that is offered Attend waits for its first message, which would never leave a buffer.
		isUsable := offered != attendance || c.response.canFlush()
		if isUsable && c.db.has(offered) {
			res.Capabilities = append(res.Capabilities, string(offered))
		}
	}
	for _, scope := range caller.Scopes {
		if scope != (countersign.Scope{}) && valid.QueueOrStore(scope) == nil {
			res.Scopes = append(res.Scopes, wire.EncodeScope(scope))
		}
	}
	for _, right := range allRights {
		if caller.has(right) {
			res.Rights = append(res.Rights, string(right))
		}
	}
	return res, nil
}
