// Package client has the parts of remote.Client that deal with the network: connections, the meaning of failures, long polls,
// shared completions, and the attendance of workers.
package client

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/remote/internal/gen/countersignv1/countersignv1connect"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

const (
	defaultTimeout = time.Minute      // of a call, if the HTTP client has no Timeout
	shortestSlack  = 15 * time.Second // how late the answer to a poll or the next snapshot can be, at least
)

// Store has the calls of the .proto file.
type Store = countersignv1connect.StoreClient

// Options are those of remote.ClientOptions that a [Conn] needs.
type Options struct {
	Token      string
	GRPC, JSON bool
	NoAttend   bool
}

// A Conn makes the calls to one URL. It is safe for concurrent use.
type Conn struct {
	address  string // for errors
	noAttend bool
	isGRPC   bool
	timeout  time.Duration // of a call that does not wait
	slack    time.Duration // is added to the time that a call is asked to wait

	calls, attendances *sender
	store, attendStore Store // use the two senders

	lifetime context.Context // ends with Close
	close    context.CancelFunc

	hasAnswered  atomic.Bool               // the URL has led to a server
	refusedSince atomic.Pointer[time.Time] // when a worker's token was first refused after the last successful call; else nil

	mu           sync.Mutex
	capabilities []string // that the server has advertised last
	attendants   map[attendantKey]*attendant
	begun        map[attendantKey]bool // the workers of which a claim has succeeded
	lanes        map[laneKey]*batch    // the newest one of each, until it has ended
}

// New returns a connection, and makes no call. httpClient can be nil, and is not changed.
func New(httpClient *http.Client, address string, o Options) (*Conn, error) {
	base, err := parseAddress(address)
	if err != nil {
		return nil, err
	}
	token := strings.TrimSpace(o.Token) // as read from a file
	if strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return nil, &countersign.MalformedError{Field: "client's token", Reason: "has a control character"}
	}
	if o.GRPC && o.JSON {
		return nil, &countersign.MalformedError{Field: "client", Reason: "has both GRPC and JSON: choose one"}
	}
	if httpClient == nil {
		httpClient = &http.Client{}
	}
	c := &Conn{
		address:    base.String(),
		noAttend:   o.NoAttend,
		isGRPC:     o.GRPC,
		timeout:    defaultTimeout,
		slack:      max(httpClient.Timeout, shortestSlack),
		attendants: map[attendantKey]*attendant{},
		begun:      map[attendantKey]bool{},
		lanes:      map[laneKey]*batch{},
	}
	if httpClient.Timeout > 0 {
		c.timeout = httpClient.Timeout
	}
	c.lifetime, c.close = context.WithCancel(context.Background())
	c.calls = newSender(httpClient, token, base.Scheme, o.GRPC)
	c.attendances = newSender(httpClient, token, base.Scheme, o.GRPC)
	c.attendances.isSingleUse = true // so that a stream is neither stuck on a dead connection nor behind a large message
	c.attendances.header = wire.EncodeOrigin(registry.OwnOrigin())
	c.store = newStore(c.calls, c.address, o)
	c.attendStore = newStore(c.attendances, c.address, o)
	return c, nil
}

// parseAddress returns the URL to which the path of a call is added. Its errors don't quote the address, which can have a secret.
func parseAddress(address string) (*url.URL, error) {
	const field = "server's URL"
	u, err := url.Parse(strings.TrimSpace(address))
	switch {
	case err != nil, u.Scheme != "http" && u.Scheme != "https", u.Hostname() == "":
		return nil, &countersign.MalformedError{Field: field, Reason: `is not like "https://jobs.example.com" or "http://localhost:8080/prefix"`}
	case u.User != nil, u.RawQuery != "", u.Fragment != "":
		return nil, &countersign.MalformedError{Field: field, Reason: "has a user, a query or a fragment: put credentials into ClientOptions.Token"}
	}
	path := strings.TrimRight(u.Path, "/")
	path = strings.TrimSuffix(path, "/"+countersignv1connect.StoreName) // the path that NewHandler returns
	return &url.URL{Scheme: u.Scheme, Host: u.Host, Path: path}, nil
}

func newStore(s *sender, address string, o Options) Store {
	options := []connecthttp.Option{
		connecthttp.WithCodecs(wire.ClientCodecs()...),
		connecthttp.WithCompressors(),   // most messages are tiny, and gzip would take longer than the rest of the call
		connecthttp.WithReadMaxBytes(0), // the server has the limits, and a later one may raise them
	}
	switch {
	case o.GRPC:
		options = append(options, connecthttp.WithGRPC())
	case o.JSON:
		options = append(options, connecthttp.WithProtoJSON())
	}
	return countersignv1connect.NewStoreClient(connect.NewClient(connecthttp.NewTransport(s, address, options...)))
}

// Close ends the polls and the observations, and closes the idle connections. Later calls get [countersign.ErrClosed].
func (c *Conn) Close() {
	c.close()
	c.closeIdle()
}

func (c *Conn) closeIdle() {
	c.calls.closeOwnIdle()
	c.attendances.closeOwnIdle()
}

// Check returns an error if no call can be made with the context.
func (c *Conn) Check(ctx context.Context) error {
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	if c.lifetime.Err() != nil {
		return countersign.ErrClosed
	}
	return nil
}
