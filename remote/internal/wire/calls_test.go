package wire_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/gen/countersignv1/countersignv1connect"
	"github.com/countersign/countersign/remote/internal/wire"
)

var protocols = map[string]connecthttp.Option{
	"JSON":     connecthttp.WithSendCodec(connect.CodecNameJSON),
	"Connect":  connecthttp.WithSendCodec(connect.CodecNameProto),
	"gRPC":     connecthttp.WithGRPC(),
	"gRPC-Web": connecthttp.WithGRPCWeb(),
}

// A failingStore answers CompleteOccurrence with its error.
type failingStore struct {
	countersignv1connect.UnimplementedStoreHandler
	err error
}

func (s failingStore) CompleteOccurrence(context.Context, *pb.CompleteOccurrenceRequest) (*pb.Settled, error) {
	return nil, s.err
}

const testReadLimit = 1 << 10

func failWith(err error) http.Handler {
	server := connect.NewServer(func(next connect.ServerFunc) connect.ServerFunc {
		return func(ctx context.Context, spec connect.Spec, stream connect.ServerStream) error {
			return wire.EncodeError(ctx, next(ctx, spec, stream))
		}
	})
	countersignv1connect.RegisterStoreHandler(server, failingStore{err: err})
	mux := http.NewServeMux()
	connecthttp.Mount(mux, server, connecthttp.WithCodecs(wire.ServerCodecs()...), connecthttp.WithReadMaxBytes(testReadLimit))
	return mux
}

func serve(t *testing.T, h http.Handler) *httptest.Server {
	server := httptest.NewUnstartedServer(h)
	server.EnableHTTP2 = true
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server
}

// complete sends a write, and returns its metadata and its decoded error.
func complete(t *testing.T, client *http.Client, url string, protocol connecthttp.Option, token string) (*connect.CallInfo, error) {
	transport := connecthttp.NewTransport(client, url, connecthttp.WithCodecs(wire.ClientCodecs()...), protocol)
	ctx, info := connect.NewClientContext(t.Context())
	_, err := countersignv1connect.NewStoreClient(connect.NewClient(transport)).CompleteOccurrence(ctx, &pb.CompleteOccurrenceRequest{Lease: token})
	return info, wire.DecodeError(ctx, aWrite, err)
}

func TestAnErrorTravelsInEachProtocol(t *testing.T) {
	lost := &occurrence.LeaseLostError{Lease: lease, Current: 4, State: occurrence.Cancelled}
	early := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { wire.WriteError(w, r, lost) })
	for _, handler := range []http.Handler{failWith(lost), early} {
		server := serve(t, handler)
		for name, protocol := range protocols {
			info, err := complete(t, server.Client(), server.URL, protocol, "")
			assert.Equal(t, lost, err, name)
			metadata := info.ResponseHeader()
			if strings.HasPrefix(name, "gRPC") {
				metadata = info.ResponseTrailer()
			}
			assert.Equal(t, "refused", metadata.Get("countersign-kind"), name)
			assert.Equal(t, "lease_lost", metadata.Get("countersign-type"), name)
		}
	}
}

func TestRequestsThatCannotBeReadAreRefusedWithTheDetail(t *testing.T) {
	server := serve(t, failWith(nil))
	for name, protocol := range protocols {
		_, err := complete(t, server.Client(), server.URL, protocol, strings.Repeat("x", testReadLimit))
		assert.ErrorAs(t, err, new(*countersign.LimitError), name)
	}
	for _, c := range []struct{ encoding, body, want string }{
		{"", `{"leese": "x"}`, `field \"leese\" of CompleteOccurrenceRequest is unknown`},
		{"gzip", `{"lease": "x"}`, "decompress"},
	} {
		request := httptest.NewRequest(http.MethodPost, "/countersign.v1.Store/CompleteOccurrence", strings.NewReader(c.body))
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Content-Encoding", c.encoding)
		response := httptest.NewRecorder()
		failWith(nil).ServeHTTP(response, request)
		assert.Equal(t, http.StatusBadRequest, response.Code)
		assert.Equal(t, "refused", response.Header().Get("countersign-kind"))
		assert.Contains(t, response.Body.String(), c.want)
		assert.Contains(t, response.Body.String(), "countersign.v1.Error")
	}
}

func TestLongErrorsFitTrailersAndStayWholeInBodies(t *testing.T) {
	for _, huge := range hugeErrors() {
		server := serve(t, failWith(huge))
		info, err := complete(t, server.Client(), server.URL, protocols["gRPC"], "")
		assert.IsType(t, huge, err)
		size := 0
		for _, metadata := range []*connect.Header{info.ResponseHeader(), info.ResponseTrailer()} {
			for name, values := range metadata.All() {
				size += len(name) + len(values[0])
			}
		}
		assert.Greater(t, size, 2<<10, "the trailers are measured")
		assert.Less(t, size, 4<<10, "nginx passes them on")
	}
	huge := hugeErrors()[0]
	server := serve(t, failWith(huge))
	_, err := complete(t, server.Client(), server.URL, protocols["JSON"], "")
	assert.Equal(t, huge, err)
}

func TestACallWithoutTheDetailHasAnUnknownOutcome(t *testing.T) {
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "from a proxy", code) }
	}
	for fault, handler := range map[string]http.HandlerFunc{
		"200":   status(http.StatusOK),
		"400":   status(http.StatusBadRequest),
		"502":   status(http.StatusBadGateway),
		"503":   status(http.StatusServiceUnavailable),
		"reset": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"a code alone": func(w http.ResponseWriter, r *http.Request) {
			_ = connecthttp.NewErrorWriter().Write(w, r, connect.NewError(connect.CodeUnavailable, "try again"))
		},
	} {
		server := serve(t, handler)
		for name, protocol := range protocols {
			_, err := complete(t, server.Client(), server.URL, protocol, "")
			assert.ErrorAs(t, err, new(*occurrence.UnknownOutcomeError), "%s in %s", fault, name)
		}
	}
}

func TestACallThatWasNeverSentIsRetryable(t *testing.T) {
	server := serve(t, failWith(nil))
	refusing := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}}
	distrusting := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: x509.NewCertPool()}}
	for _, transport := range []*http.Transport{refusing, distrusting} {
		for name, protocol := range protocols {
			_, err := complete(t, &http.Client{Transport: transport}, server.URL, protocol, "")
			require.Equal(t, countersign.ErrRetryable, countersign.KindOf(err), "%s: %v", name, err)
			assert.False(t, wire.IsAnswer(err))
		}
	}
	reset := connect.NewError(connect.CodeUnavailable, "").WithCause(&net.OpError{Op: "read", Err: syscall.ECONNRESET})
	assert.ErrorIs(t, wire.DecodeError(t.Context(), aWrite, reset), countersign.ErrUnknownOutcome)
}
