package flowstore

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// A Reader is what anybody can read of a flow from outside, also through a server.
type Reader interface {
	// ReadStatus returns the status of a flow, or nil if its handler has set none.
	ReadStatus(ctx context.Context, flow Ref) (*Status, error)

	// AwaitEnd blocks until a flow has ended.
	AwaitEnd(ctx context.Context, flow Ref) (End, error)

	// ReadEnd returns how a flow has ended, or nil if it has not.
	ReadEnd(ctx context.Context, flow Ref) (*End, error)

	// ReadState returns the state of a flow: see flow.Ref.Read.
	ReadState(ctx context.Context, flow Ref) (StateReport, error)
}

// A StateReport is the state of a flow. Reason is empty if it is running or has completed.
type StateReport struct {
	State  State
	Reason string
}

// A Remote gives the client of a server that embeds it a [Reader], and no exported method. The client has no port, so
// it can't run flows.
type Remote struct {
	reader Reader
	err    error
}

// NewRemote returns what a client embeds. err is the error of [Of].
func NewRemote(reader Reader, err error) Remote { return Remote{reader, err} }

func (r Remote) remoteFlows() Remote { return r }

type client interface{ remoteFlows() Remote }

func remoteOf(db any) Remote {
	defer func() { _ = recover() }() // db is or embeds a nil *Client
	if c, ok := db.(client); ok {
		return c.remoteFlows()
	}
	return Remote{}
}

// Of returns the port of a store or a transaction.
func Of(db any) (Port, error) {
	if err := remoteOf(db).err; err != nil {
		return nil, err
	}
	return port.Require[Port](db)
}

// ReaderOf returns the reader of a store, a transaction or the client of a server.
func ReaderOf(db any) (Reader, error) {
	if reader := remoteOf(db).reader; reader != nil {
		return reader, nil
	}
	p, err := Of(db)
	if err != nil {
		return nil, err
	}
	return p.Flows(), nil
}

func controllerOf(db any) (occurrence.FlowController, error) {
	c, ok := db.(occurrence.FlowController)
	if !ok {
		return nil, &port.HiddenError{Remedy: port.Remedy(db)}
	}
	return c, nil
}

// SendThrough makes the request with the public method of db, so that a wrapper sees it.
func (s Send) SendThrough(ctx context.Context, db any) (isDuplicate bool, err error) {
	c, err := controllerOf(db)
	if err != nil {
		return false, err
	}
	return c.SignalFlow(ctx, occurrence.SignalFlow{
		Scope: s.Flow.Scope, Flow: s.Flow.Name, FlowID: s.Flow.ID,
		Signal: s.Name, SignalID: s.ID, Value: s.Value, MayBeUnread: s.MayBeUnread,
		Operator: s.Operator, Reason: s.Reason,
	})
}

// SendOf returns the private form of a public request.
func SendOf(r occurrence.SignalFlow) Send {
	return Send{
		Flow: Ref{Scope: cmp.Or(r.Scope, countersign.DefaultScope()), Name: r.Flow, ID: r.FlowID},
		Name: r.Signal, ID: r.SignalID, Value: r.Value, MayBeUnread: r.MayBeUnread,
		Operator: r.Operator, Reason: r.Reason,
	}
}

// SendThrough makes the request with the public method of db, so that a wrapper sees it.
func (c Cancel) SendThrough(ctx context.Context, db any) error {
	controller, err := controllerOf(db)
	if err != nil {
		return err
	}
	return controller.CancelFlow(ctx, occurrence.CancelFlow{
		Scope: c.Flow.Scope, Flow: c.Flow.Name, FlowID: c.Flow.ID, Operator: c.Operator, Reason: c.Reason,
	})
}

// CancelOf returns the private form of a public request.
func CancelOf(r occurrence.CancelFlow) Cancel {
	return Cancel{
		Flow:         Ref{Scope: cmp.Or(r.Scope, countersign.DefaultScope()), Name: r.Flow, ID: r.FlowID},
		Cancellation: Cancellation{Operator: r.Operator, Reason: r.Reason},
	}
}

// WaitFor returns the wait for the end of a flow.
func WaitFor(flow Ref) runner.Wait {
	return runner.Wait{Pending: fmt.Sprintf("flow: %.80q with id %.120q has not ended while Wait was waiting", flow.Name, flow.ID)}
}
