package conformance

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
)

// A setup says how the cases reach a store.
type setup struct {
	protocol protocol
	isBare   bool // the backend is only the client
	rounds   int
}

// harness gives each handle a server and a handle of the store of its own, so that a case with two handles has two servers.
func (s setup) harness(c storetest.Case, calls *tally) storetest.Harness {
	features := []rules.Feature{rules.KeysUntilEnded, rules.ClosingGivenUp}
	return storetest.Harness{Wire: s.isBare, Rounds: s.rounds, Supports: features, New: func(storetest.T) storetest.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			db := memory.OpenWith(medium, &memory.Options{Clock: o.Clock, Telemetry: o.Telemetry, Keys: o.Keys})
			server, err := startServer(db, s.protocol, calls)
			if err != nil {
				return nil, err
			}
			connect := func(name string) *remote.Client {
				options := s.protocol.options
				options.Token = tokenOf(name)
				options.Telemetry = o.Telemetry
				return remote.NewClient(httpClientOf(c, o), server.URL, options)
			}
			callers := &clients{connect: connect, byName: map[string]*remote.Client{}}
			client := callers.of("suite")
			closeAll := sync.OnceValue(func() error {
				err := callers.close()
				server.stop()
				return errors.Join(err, store.Wrap(db).Close())
			})
			if s.isBare {
				return bareClient{client, closeAll}, nil
			}
			return &completedClient{Client: client, rest: rest{store.Wrap(db)}, clientOf: callers.of, closeAll: closeAll}, nil
		}
	}}
}

func httpClientOf(c storetest.Case, o storetest.OpenOptions) *http.Client {
	if o.Dial == nil {
		return nil
	}
	transport := &http.Transport{DialContext: o.Dial}
	if c.String() == losesEachMessage {
		return &http.Client{Transport: namingTransport{transport}}
	}
	return &http.Client{Transport: transport}
}

// A bareClient is the client as a user would give it to the suite.
type bareClient struct {
	*remote.Client
	closeAll func() error
}

func (c bareClient) Close() error { return c.closeAll() }

// A completedClient sends each method that the client has over the wire, and takes all others from the server's store.
type completedClient struct {
	*remote.Client
	rest
	clientOf func(name string) *remote.Client
	closeAll func() error
}

// rest puts the methods of the store one level below those of the client, so that Go prefers the client's.
type rest struct{ store.Wrapper }

func (c *completedClient) Close() error { return c.closeAll() }

// RetryQuarantined calls with the operator's token, because the server takes the name from there.
func (c *completedClient) RetryQuarantined(ctx context.Context, req occurrence.RetryQuarantined) (occurrence.Settled, error) {
	if err := req.Check(); err != nil { // there may be no name to authenticate
		return occurrence.Settled{}, err
	}
	return c.clientOf(req.Operator).RetryQuarantined(ctx, req)
}

// CancelOccurrence is like RetryQuarantined.
func (c *completedClient) CancelOccurrence(ctx context.Context, req occurrence.CancelOccurrence) (occurrence.Settled, error) {
	if err := req.Check(); err != nil {
		return occurrence.Settled{}, err
	}
	return c.clientOf(req.Operator).CancelOccurrence(ctx, req)
}

// AppendWithReceipt makes up for the difference that checksFirst describes.
func (c *completedClient) AppendWithReceipt(ctx context.Context, req receipt.AppendWithReceipt) (receipt.Result, error) {
	result, err := c.Client.AppendWithReceipt(ctx, req)
	if req.Check() != nil {
		return c.receiptInstead(ctx, req.Key(), err)
	}
	return result, err
}

// RecordEffect is like AppendWithReceipt.
func (c *completedClient) RecordEffect(ctx context.Context, req receipt.RecordEffect) (receipt.Result, error) {
	result, err := c.Client.RecordEffect(ctx, req)
	if req.Check() != nil {
		return c.receiptInstead(ctx, req.Key, err)
	}
	return result, err
}

// receiptInstead demands that a malformed request was refused, and then answers as a backend would: with the receipt, if there is one.
func (c *completedClient) receiptInstead(ctx context.Context, key receipt.Key, refusal error) (receipt.Result, error) {
	if !errors.Is(refusal, countersign.ErrMalformed) {
		return receipt.Result{}, errors.Join(errors.New("the client has not refused a malformed request"), refusal)
	}
	if found, err := c.ReadReceipt(ctx, key); err == nil {
		return receipt.Result{Receipt: found.Receipt, AlreadyRecorded: true}, nil
	}
	return receipt.Result{}, refusal
}

// ReadEvents joins the server's pages, which have at most 3 MiB, until they are as large as the page of a backend.
func (c *completedClient) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	limit := cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	page, err := c.Client.ReadEvents(ctx, req)
	for err == nil && !page.End && len(page.Events) < limit && countThatFits(page.Events) == len(page.Events) {
		earlier := page.Events
		req.From = page.Next
		req.Limit = limit - len(earlier)
		page, err = c.Client.ReadEvents(ctx, req)
		page.Events = slices.Concat(earlier, page.Events)
	}
	if err != nil {
		return eventlog.Page{}, err
	}
	if n := countThatFits(page.Events); n < len(page.Events) {
		page.Events = page.Events[:n]
		page.Next = page.Events[n-1].Number + 1
		page.End = false
	}
	return page, nil
}

// countThatFits returns how many of the events a backend puts into one page.
func countThatFits(events []eventlog.Recorded) int {
	size := 0
	for i, e := range events {
		size += e.Size()
		if i > 0 && size > eventlog.MaxPageBytes {
			return i
		}
	}
	return len(events)
}

// clients has a client for each name that has called one server.
type clients struct {
	connect func(name string) *remote.Client

	mu       sync.Mutex
	byName   map[string]*remote.Client
	isClosed bool
}

func (c *clients) of(name string) *remote.Client {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName[name] == nil {
		c.byName[name] = c.connect(name)
	}
	if c.isClosed {
		_ = c.byName[name].Close()
	}
	return c.byName[name]
}

func (c *clients) close() (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = true
	for _, client := range c.byName {
		err = errors.Join(err, client.Close())
	}
	return err
}
