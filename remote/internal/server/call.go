package server

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"connectrpc.com/connect/v2"
	"github.com/countersign/countersign"
	"google.golang.org/protobuf/proto"
)

// A call is one authenticated request.
type call struct {
	*Server
	method
	name string // of the method

	request    *http.Request
	body       io.Reader // of the request, with a limit
	format     format
	response   *response
	host       *host
	receivedAt time.Time

	latestCaller  atomic.Pointer[Caller] // changes while a stream is open
	releaseMemory func()                 // ends its present charge, or is nil: see memory.go
	room          room                   // its charge of step 2
}

// callKey carries a call through connect's handler, which passes on nothing but the context.
type callKey struct{}

func (c *call) caller() *Caller { return c.latestCaller.Load() }

// A request is one of the store.
type request interface{ Check() error }

// admit checks a request for a queue or for a whole event store: first the caller's rights and scopes, and then its form.
func (c *call) admit(scope countersign.Scope, req request) error {
	if err := c.caller().permit(scope, c.rights...); err != nil {
		return err
	}
	return req.Check()
}

// admitNamespace is admit for events and receipts. The store itself would answer a malformed request with the receipt that its effect
// has already.
func (c *call) admitNamespace(ns countersign.Namespace, req request) error {
	if err := c.caller().permitNamespace(ns, c.rights...); err != nil {
		return err
	}
	return req.Check()
}

// A method is a call of the service.
type method struct {
	needs  capability
	class  class
	rights []Right // the caller needs one of them; a denial names the first
	serve  serveFunc
}

func anyOf(rights ...Right) []Right { return rights }

// methods has every call of store.proto. Some requests need more, or less, as the comments say. Their functions check that.
var methods = map[string]method{
	"ReadCapabilities": {occurrences, ordinary, nil, unary((*call).readCapabilities)},

	"RegisterTriggers": {occurrences, ordinary, anyOf(Register), unary((*call).registerTriggers)}, // or Record, for new ones without a schema
	"ReadTriggers":     {occurrences, reads, anyOf(Read, Record, Work, Register), unary((*call).readTriggers)},

	"RecordOccurrence":  {occurrences, ordinary, anyOf(Record), unary((*call).recordOccurrence)},
	"RecordOccurrences": {occurrences, ordinary, anyOf(Record), unary((*call).recordOccurrences)},

	"Attend":               {attendance, attends, anyOf(Work), sending((*call).attend)},
	"ClaimOccurrences":     {occurrences, claims, anyOf(Work), sending((*call).claim)}, // and Define, for definitions and limits
	"ListLeases":           {recovery, claims, anyOf(Work), unary((*call).listLeases)},
	"RenewOccurrenceLease": {occurrences, settles, anyOf(Work), unary((*call).renew)},
	"CompleteOccurrence":   {occurrences, settles, anyOf(Work), unary((*call).complete)},
	"CompleteOccurrences":  {occurrences, settles, anyOf(Work), unary((*call).completeAll)},
	"FailOccurrence":       {occurrences, settles, anyOf(Work), unary((*call).fail)},
	"ReleaseOccurrence":    {occurrences, settles, anyOf(Work), unary((*call).release)},

	"GetOccurrence":              {occurrences, reads, anyOf(Read, Work, Operate), unary(withNewJobs((*call).getOccurrence))},
	"ObserveOccurrences":         {operations, observes, anyOf(Read, Work, Operate), sending((*call).observe)},
	"RetryQuarantinedOccurrence": {operations, ordinary, anyOf(Operate), unary((*call).retry)},
	"CancelOccurrence":           {operations, ordinary, anyOf(Operate), unary(withNewJobs((*call).cancelOccurrence))},

	"ConfigureLimitKey": {limitConfiguration, ordinary, anyOf(Define), unary((*call).configureLimitKey)},

	"SetSchedule":    {schedules, ordinary, anyOf(Define), unary((*call).setSchedule)},
	"RemoveSchedule": {schedules, ordinary, anyOf(Define), unary((*call).removeSchedule)},

	"SignalFlow":    {flows, ordinary, anyOf(SignalFlows), unary(withNewJobs((*call).signalFlow))},
	"CancelFlow":    {flows, ordinary, anyOf(CancelFlows), unary(withNewJobs((*call).cancelFlow))},
	"GetFlowStatus": {flows, reads, anyOf(ReadFlows), unary(withNewJobs((*call).getFlowStatus))},
	"GetFlowState":  {flows, reads, anyOf(ReadFlows), unary(withNewJobs((*call).getFlowState))},
	"GetFlowResult": {flows, observes, anyOf(ReadFlows), unary(withNewJobs((*call).getFlowResult))},

	"RegisterEventTypes": {events, ordinary, anyOf(Register), unary((*call).registerEventTypes)},
	"AppendEvents":       {events, ordinary, anyOf(Append), unary((*call).appendEvents)},
	"ReadEvents":         {events, reads, anyOf(Read), unary((*call).readEvents)},

	"RecordEffectReceipt": {effectReceipts, ordinary, anyOf(Work, Append), unary((*call).recordReceipt)}, // only Work, with a step
	"GetEffectReceipt":    {effectReceipts, reads, anyOf(Read, Work, Append), unary((*call).getReceipt)},
	"ListReceipts":        {effectReceipts, reads, anyOf(Read, Work, Append), unary((*call).listReceipts)},
}

// A serveFunc receives the request of a call, and sends its responses.
type serveFunc func(ctx context.Context, c *call, stream connect.ServerStream) error

// unary returns the serveFunc of a call with one response.
func unary[Request, Response any](f func(*call, context.Context, *Request) (*Response, error)) serveFunc {
	return sending(func(c *call, ctx context.Context, req *Request, send func(*Response) error) error {
		res, err := f(c, ctx, req)
		if err != nil {
			return err
		}
		return send(res)
	})
}

// sending returns the serveFunc of a call that sends its responses itself.
func sending[Request, Response any](f func(*call, context.Context, *Request, func(*Response) error) error) serveFunc {
	return func(ctx context.Context, c *call, stream connect.ServerStream) error {
		req := new(Request)
		if err := c.receive(ctx, any(req).(proto.Message)); err != nil {
			return err
		}
		if err := c.db.require(c.needs); err != nil {
			return err
		}
		return f(c, ctx, req, func(res *Response) error {
			return c.sendCharged(proto.Size(any(res).(proto.Message)), func() error { return stream.Send(res) })
		})
	}
}
