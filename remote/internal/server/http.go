package server

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/countersign/countersign"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/gen/countersignv1/countersignv1connect"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

// Path begins the path of each call.
const Path = "/" + countersignv1connect.StoreName + "/"

const (
	compressMinBytes = 64 << 10        // smaller responses cost more time to compress than to send
	receiveTimeout   = 5 * time.Minute // for a request's body, unless the http.Server has a ReadTimeout
	discardTimeout   = 2 * time.Second // for the body of a gRPC call that is refused
)

// A route leads to connect's handler of one method.
type route struct {
	http.Handler
	descriptor protoreflect.MethodDescriptor
}

// routes are found by the path of a request.
type routes map[string]route

// Handle implements [connecthttp.ServeMux].
func (rs routes) Handle(path string, handler http.Handler) {
	if r, isMethod := rs[path]; isMethod {
		r.Handler = handler
		rs[path] = r
	}
}

func newRoutes() routes {
	all := routes{}
	server := connect.NewServer()
	descriptors := pb.File_countersign_v1_store_proto.Services().ByName("Store").Methods()
	for name := range methods {
		descriptor := descriptors.ByName(protoreflect.Name(name))
		spec := connect.Spec{StreamType: connect.StreamTypeUnary, Schema: descriptor, Procedure: Path + name}
		if descriptor.IsStreamingServer() {
			spec.StreamType = connect.StreamTypeServer
		}
		server.Register(connect.Method{Spec: spec, Handler: dispatch})
		all[spec.Procedure] = route{descriptor: descriptor}
	}
	connecthttp.Mount(all, server,
		connecthttp.WithCodecs(wire.ServerCodecs()...),
		connecthttp.WithCompressMinBytes(compressMinBytes),
	)
	return all
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := &call{Server: s, request: r, response: newResponse(w), host: s.hostOf(r), receivedAt: time.Now()}
	w.Header().Set("Cache-Control", "no-store, no-transform")
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		wire.WriteError(methodNotAllowed{w}, r, &countersign.MalformedError{Field: "method", Reason: "is not POST, as that of each call is"})
		return
	}
	if c.host.server.ReadTimeout == 0 {
		_ = c.response.controller.SetReadDeadline(c.receivedAt.Add(receiveTimeout)) // middleware can hide it
	}
	handler, err := c.route()
	if err != nil {
		c.discardBodyOfGRPC()
		wire.WriteError(c.response, r, err)
		return
	}
	c.body = http.MaxBytesReader(w, r.Body, maxBodyBytes)
	handler.ServeHTTP(c.response, r.WithContext(context.WithValue(r.Context(), callKey{}, c)))
}

// discardBodyOfGRPC lets the request of a refused call end, and keeps none of it. HTTP/2 answers data for a finished call with a reset,
// which nginx passes on in place of the refusal.
func (c *call) discardBodyOfGRPC() {
	isGRPC := c.request.ProtoMajor == 2 && strings.HasPrefix(c.request.Header.Get("Content-Type"), "application/grpc")
	if isGRPC && c.response.controller.SetReadDeadline(time.Now().Add(discardTimeout)) == nil {
		_, _ = io.CopyN(io.Discard, c.request.Body, maxBodyBytes) // the refusal is sent in any case
	}
}

// methodNotAllowed gives a response the status 405, for which connect has no code.
type methodNotAllowed struct{ http.ResponseWriter }

// WriteHeader implements [http.ResponseWriter].
func (w methodNotAllowed) WriteHeader(int) { w.ResponseWriter.WriteHeader(http.StatusMethodNotAllowed) }

// route authenticates the caller, checks its right and the headers, and returns the handler of the call. It does not read the body.
func (c *call) route() (http.Handler, error) {
	if c.ctx.Err() != nil {
		return nil, wire.ErrShuttingDown
	}
	caller, err := c.identify(c.request)
	if err != nil {
		return nil, err
	}
	c.latestCaller.Store(caller)

	c.name = strings.TrimPrefix(c.request.URL.Path, Path)
	found, isKnown := c.routes[c.request.URL.Path]
	if !isKnown {
		return nil, &store.UnsupportedError{Capability: fmt.Sprintf("the call %.80q", c.name)}
	}
	c.method = methods[c.name]

	isStream := found.descriptor.IsStreamingServer()
	if c.format, err = checkHeaders(c.request.Header, c.response.Header(), isStream); err != nil {
		return nil, err
	}
	if err := caller.permitCall(c.name, c.rights); err != nil {
		return nil, err
	}
	if c.request.ContentLength > maxBodyBytes {
		return nil, errTooLarge
	}
	if isStream {
		return found, c.response.beginStream()
	}
	return found, nil
}

// dispatch is connect's handler of every method.
func dispatch(ctx context.Context, _ connect.Spec, stream connect.ServerStream) error {
	c := ctx.Value(callKey{}).(*call)
	defer c.freeMemory() // before connect sends an error
	err := catch(func() error { return c.serve(ctx, c, stream) })
	if err == nil {
		return nil
	}
	c.logRefusal(ctx, err)
	c.logWithheld(ctx, err)
	return wire.EncodeError(ctx, err)
}
