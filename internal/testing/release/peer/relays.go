package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// The verbs of [Relay]. It needs [Prepare].
const (
	StartRelay  Verb = "relay-start"  // takes the kinds, or none for all; returns when the publisher holds a message
	ResumeRelay Verb = "relay-resume" // lets the publisher go on
	StopRelay   Verb = "relay-stop"
)

// RelayConcurrency is for how many keys a [Relay] publishes at the same time.
const RelayConcurrency = 4

// FailsOnce ends the payload of a message whose first attempt fails.
const FailsOnce = "-fails-once"

// Receiver stands for a broker. It has an event for each [Published], in one order for all processes.
var Receiver = eventlog.Log(namespaceOf("receiver"))

// Published is the content of an event of [Receiver]. The event's source is the message's owner.
type Published struct {
	Payload string
	Relay   string
	Attempt int
}

// A Relay runs a [relay.Relay] that publishes to [Receiver].
type Relay struct {
	DB   store.Backend
	Name string

	resumed chan struct{}
	stop    context.CancelFunc
	ended   chan error
}

// Do returns no ids.
func (r *Relay) Do(ctx context.Context, verb Verb, kinds ...string) ([]string, error) {
	switch verb {
	case StartRelay:
		return nil, r.start(ctx, kinds)
	case ResumeRelay:
		close(r.resumed)
		return nil, nil
	case StopRelay:
		r.stop()
		if err := <-r.ended; !errors.Is(err, context.Canceled) {
			return nil, err
		}
		return nil, nil
	}
	return nil, errors.ErrUnsupported
}

func (r *Relay) start(ctx context.Context, kinds []string) error {
	r.resumed = make(chan struct{})
	r.ended = make(chan error, 1)
	holding := make(chan struct{})
	signalHolding := sync.OnceFunc(func() { close(holding) })
	publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		signalHolding()
		select {
		case <-r.resumed:
			return r.publish(ctx, p)
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	// No lease and no attempt runs out on a slow machine, so a repeated publication is a fault.
	options := relay.Options{
		ID: r.Name, Concurrency: RelayConcurrency, Lease: relay.MaxLease, Timeout: relay.MaxLease / 2,
		Logger: slog.New(slog.DiscardHandler),
	}
	if len(kinds) > 0 {
		options.Kinds = kinds
	}
	ctx, r.stop = context.WithCancel(ctx)
	go func() { r.ended <- relay.New(r.DB, publisher, options).Run(ctx) }()
	select {
	case <-holding:
		return nil
	case err := <-r.ended:
		return err
	case <-time.After(2 * time.Minute):
		return errors.New("the relay has claimed no message")
	}
}

func (r *Relay) publish(ctx context.Context, p relay.Publication) error {
	payload := string(p.Effect.Payload.Bytes)
	if strings.HasSuffix(payload, FailsOnce) && p.Attempt == 1 {
		return errors.New("the receiver is busy")
	}
	content, err := json.Marshal(Published{Payload: payload, Relay: r.Name, Attempt: p.Attempt})
	if err != nil {
		return err
	}
	event := eventlog.Event{Type: "done", Source: p.Owner, Content: content}
	_, err = r.DB.AppendEvents(ctx, eventlog.AppendEvents{Sequence: Receiver, Events: []eventlog.Event{event}})
	return err
}
