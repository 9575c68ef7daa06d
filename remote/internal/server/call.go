package server

import (
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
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
