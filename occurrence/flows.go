package occurrence

import (
	"context"

	"github.com/countersign/countersign"
)

// A FlowController sends signals to flows, and cancels them. Every backend, each of its transactions and the remote
// client implement it. Call it through package flow, which has the types and the errors. Override it in a wrapper to
// see or refuse these writes.
type FlowController interface {
	// SignalFlow stores a signal, and wakes the flow if that waits for it. It is a duplicate if the flow has got a
	// signal with the same name and id. You can repeat it after an unknown outcome.
	SignalFlow(ctx context.Context, req SignalFlow) (isDuplicate bool, err error)

	// CancelFlow asks a flow to undo its steps. One that has never run ends at once. You can repeat it.
	CancelFlow(ctx context.Context, req CancelFlow) error
}

// SignalFlow is the request of [FlowController.SignalFlow].
type SignalFlow struct {
	Scope  countersign.Scope
	Flow   string // the flow's name
	FlowID string // the id with which it was started

	Signal   string // the signal's name
	SignalID string
	Value    []byte // JSON

	MayBeUnread bool // no alarm is raised if the flow ends without reading it

	Operator, Reason string // with an operator, the signal is listed in the audit log
}

// CancelFlow is the request of [FlowController.CancelFlow].
type CancelFlow struct {
	Scope  countersign.Scope
	Flow   string // the flow's name
	FlowID string // the id with which it was started

	Operator, Reason string // with an operator, the cancellation is listed in the audit log
}
