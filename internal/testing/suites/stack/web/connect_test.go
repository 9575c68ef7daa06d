package web_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	_ "github.com/countersign/countersign/store/sqlite" // registers the driver
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

type text = wrapperspb.StringValue

const (
	unaryPath  = "/shop.Orders/Place"
	streamPath = "/shop.Orders/PlaceAndWatch"
)

var protocols = map[string][]connect.ClientOption{"Connect": nil, "gRPC": {connect.WithGRPC()}, "gRPC-Web": {connect.WithGRPCWeb()}}

// An rpcShop has two procedures that insert an order, and then do what their request says.
type rpcShop struct {
	routers.Shop
	server *httptest.Server
	calls  int
}

func newRPCShop(t *testing.T) *rpcShop {
	s := &rpcShop{Shop: routers.NewShop(t)}
	mux := http.NewServeMux()
	mux.Handle(unaryPath, connect.NewUnaryHandler(unaryPath, func(ctx context.Context, r *connect.Request[text]) (*connect.Response[text], error) {
		return connect.NewResponse(r.Msg), s.place(ctx, r.Msg.GetValue())
	}))
	mux.Handle(streamPath, connect.NewServerStreamHandler(streamPath, func(ctx context.Context, r *connect.Request[text], stream *connect.ServerStream[text]) error {
		if err := stream.Send(r.Msg); err != nil {
			return err
		}
		return s.place(ctx, r.Msg.GetValue())
	}))
	s.server = httptest.NewUnstartedServer(idempotency.Middleware(s.DB, routers.Committing)(mux))
	s.server.EnableHTTP2 = true
	s.server.StartTLS()
	t.Cleanup(s.server.Close)
	return s
}

// place ends with the code that order names, after a rollback if it begins with "undo ". Any other order succeeds.
func (s *rpcShop) place(ctx context.Context, order string) error {
	if err := s.Insert(ctx); err != nil {
		return err
	}
	order, undoes := strings.CutPrefix(order, "undo ")
	if undoes {
		idempotency.Rollback(ctx)
	}
	var code connect.Code
	if isCode := code.UnmarshalText([]byte(order)) == nil; isCode {
		return connect.NewError(code, errors.New("as ordered"))
	}
	return nil
}

// call sends an order and its retry. It returns the error of both, and the number of orders that they have added.
func (s *rpcShop) call(t *testing.T, path, order string, options []connect.ClientOption) (added int, _ error) {
	s.calls++
	before := s.Orders(t)
	client := connect.NewClient[text, text](s.server.Client(), s.server.URL+path, options...)
	send := func() error {
		request := connect.NewRequest(wrapperspb.String(order))
		request.Header().Set("Idempotency-Key", strconv.Itoa(s.calls))
		if path == unaryPath {
			_, err := client.CallUnary(t.Context(), request)
			return err
		}
		stream, err := client.CallServerStream(t.Context(), request)
		require.NoError(t, err)
		defer stream.Close()
		for stream.Receive() {
			assert.Equal(t, order, stream.Msg().GetValue())
		}
		return stream.Err()
	}
	first, retry := send(), send()
	assert.Equal(t, first == nil, retry == nil)
	assert.Equal(t, connect.CodeOf(first), connect.CodeOf(retry))
	return s.Orders(t) - before, first
}

// A unary call of Connect has a real status, and is the oracle.
func TestEachCodeKeepsTheSameRowsInAllProtocols(t *testing.T) {
	s := newRPCShop(t)
	committed := 0
	for code := connect.CodeCanceled; code <= connect.CodeUnauthenticated; code++ {
		want, _ := s.call(t, unaryPath, code.String(), nil)
		committed += want
		for name, options := range protocols {
			for _, path := range []string{unaryPath, streamPath} {
				added, err := s.call(t, path, code.String(), options)
				assert.Equal(t, want, added, "%v in %s of %s", code, path, name)
				assert.EqualError(t, err, code.String()+": as ordered", "%s of %s", path, name)
			}
		}
	}
	assert.Equal(t, 9, committed, "all but six 5xx and the 429")
}

func TestSuccessAndRollbackInAllProtocols(t *testing.T) {
	s := newRPCShop(t)
	for name, options := range protocols {
		for _, path := range []string{unaryPath, streamPath} {
			added, err := s.call(t, path, "book", options)
			assert.NoError(t, err, name)
			assert.Equal(t, 1, added, name)

			added, err = s.call(t, path, "undo already_exists", options)
			assert.Equal(t, connect.CodeAlreadyExists, connect.CodeOf(err), name)
			assert.Zero(t, added, name)
		}
	}
}
