package server

import (
	"context"
	"fmt"
	"io"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"github.com/countersign/countersign"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/gen/countersignv1/countersignv1connect"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"google.golang.org/protobuf/reflect/protoreflect"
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

// A dialect has the headers in which the protocols differ.
type dialect struct {
	encoding, acceptEncoding string
	timeout                  string
	timeoutForm              *regexp.Regexp
	timeoutRemedy            string
	hasEnvelope              bool
	hasVersion               bool
}

var (
	milliseconds = regexp.MustCompile(`^\d{1,10}$`)

	connectCall = &dialect{
		encoding: "Content-Encoding", acceptEncoding: "Accept-Encoding", hasVersion: true,
		timeout: "Connect-Timeout-Ms", timeoutForm: milliseconds, timeoutRemedy: "send whole milliseconds, with at most ten digits",
	}
	connectStream = &dialect{
		encoding: "Connect-Content-Encoding", acceptEncoding: "Connect-Accept-Encoding", hasVersion: true, hasEnvelope: true,
		timeout: connectCall.timeout, timeoutForm: milliseconds, timeoutRemedy: connectCall.timeoutRemedy,
	}
	grpcCall = &dialect{
		encoding: "Grpc-Encoding", acceptEncoding: "Grpc-Accept-Encoding", hasEnvelope: true,
		timeout: "Grpc-Timeout", timeoutForm: regexp.MustCompile(`^0*\d{1,8}[HMSmun]$`), timeoutRemedy: "send at most eight digits and a unit, as in 1500m",
	}
)

// A format says how the message of a request is written.
type format struct {
	*dialect
	isJSON  bool
	hasGzip bool
}

// checkHeaders returns the format of a request. It refuses all that connect would refuse by itself, because connect's errors have no
// kind, and clients repeat those. It leaves the Content-Type without parameters, of which connect knows only one spelling.
func checkHeaders(request, response http.Header, isStream bool) (format, error) {
	mediaType, parameters, err := mime.ParseMediaType(request.Get("Content-Type"))
	if err != nil {
		mediaType = ""
	}
	f := format{isJSON: strings.HasSuffix(mediaType, "json")}
	if f.dialect, err = dialectOf(mediaType, isStream); err != nil {
		return f, err
	}
	request.Set("Content-Type", mediaType)
	switch strings.ToLower(parameters["charset"]) {
	case "", "utf-8", "utf8", "us-ascii":
	default:
		return f, &countersign.MalformedError{Field: "Content-Type", Reason: "has another charset than UTF-8: send UTF-8, and leave the charset out"}
	}
	switch encoding := request.Get(f.encoding); encoding {
	case "", "identity":
	case "gzip":
		f.hasGzip = true
	default:
		response.Set(f.acceptEncoding, "gzip")
		return f, &store.UnsupportedError{Capability: fmt.Sprintf("the compression %.40q: use gzip, or none", encoding)}
	}
	if timeout := request.Get(f.timeout); timeout != "" && !f.timeoutForm.MatchString(timeout) {
		return f, &countersign.MalformedError{Field: f.timeout, Reason: "can't be read: " + f.timeoutRemedy}
	}
	if version := request.Get("Connect-Protocol-Version"); f.hasVersion && version != "" && version != "1" {
		return f, &countersign.MalformedError{Field: "Connect-Protocol-Version", Reason: "is unknown: send 1, or leave it out"}
	}
	return f, nil
}

// dialectOf refuses the media types that a call can't have, such as the default of curl and of fetch.
func dialectOf(mediaType string, isStream bool) (*dialect, error) {
	switch mediaType {
	case "application/grpc", "application/grpc+proto", "application/grpc+json",
		"application/grpc-web", "application/grpc-web+proto", "application/grpc-web+json":
		return grpcCall, nil
	case "application/json", "application/proto":
		if !isStream {
			return connectCall, nil
		}
	case "application/connect+json", "application/connect+proto":
		if isStream {
			return connectStream, nil
		}
	}
	if isStream {
		return nil, &countersign.MalformedError{Field: "Content-Type", Reason: "is not that of a stream: use gRPC, or application/connect+json"}
	}
	return nil, &countersign.MalformedError{Field: "Content-Type", Reason: "is not that of a call: use application/json, or gRPC"}
}

const (
	// A reader has stallTimeout for each chunk of a response, and lastTimeout once the server shuts down.
	chunkBytes   = 256 << 10
	stallTimeout = 30 * time.Second
	lastTimeout  = 2 * time.Second
)

// A response is a [http.ResponseWriter] on which a reader that stalls can't block a call for ever.
//
// Errors of deadlines are ignored. They only say that middleware hides the connection, or that it is closed.
type response struct {
	http.ResponseWriter
	controller *http.ResponseController
	isStream   bool

	mu        sync.Mutex
	timeout   time.Duration
	deadline  time.Time // as it was last set
	isWriting bool      // so the handler has not returned, and other goroutines may use controller
}

func newResponse(w http.ResponseWriter) *response {
	return &response{ResponseWriter: w, controller: http.NewResponseController(w), timeout: stallTimeout}
}

// canFlush reports whether Flush reaches the caller. It searches as [http.ResponseController] does.
func (r *response) canFlush() bool {
	for w := r.ResponseWriter; ; {
		switch found := w.(type) {
		case http.Flusher, interface{ FlushError() error }:
			return true
		case interface{ Unwrap() http.ResponseWriter }:
			w = found.Unwrap()
		default:
			return false
		}
	}
}

// beginStream prepares a response whose messages must arrive one by one.
func (r *response) beginStream() error {
	if !r.canFlush() {
		const advice = "streams behind this middleware: give its %T the method Unwrap or Flush"
		return &store.UnsupportedError{Capability: fmt.Sprintf(advice, r.ResponseWriter)}
	}
	r.isStream = true
	r.Header().Set("X-Accel-Buffering", "no") // for nginx
	return nil
}

// liftDeadlines frees a long call from the timeouts of the http.Server. It reports whether that has worked.
func (r *response) liftDeadlines() bool {
	_ = r.controller.SetReadDeadline(time.Time{})
	return r.controller.SetWriteDeadline(time.Time{}) == nil
}

// Write implements [http.ResponseWriter].
func (r *response) Write(data []byte) (written int, err error) {
	defer r.endWrite()
	for chunk := range slices.Chunk(data, chunkBytes) {
		r.beginWrite()
		n, err := r.ResponseWriter.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Flush implements [http.Flusher]. If it fails, the request's context ends.
func (r *response) Flush() {
	r.beginWrite()
	defer r.endWrite()
	_ = r.controller.Flush()
	if r.isStream { // HTTP/2 would end the stream at its deadline, even if it only waits for the store
		r.mu.Lock()
		defer r.mu.Unlock()
		r.setDeadline(time.Time{})
	}
}

func (r *response) beginWrite() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isWriting = true
	if wanted := time.Now().Add(r.timeout); wanted.Sub(r.deadline).Abs() > time.Second/2 {
		r.setDeadline(wanted)
	}
}

func (r *response) endWrite() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isWriting = false
}

// hurry leaves the reader only lastTimeout. Any goroutine can call it, also after the handler has returned.
func (r *response) hurry() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.timeout = lastTimeout
	if r.isWriting {
		r.setDeadline(time.Now().Add(r.timeout))
	}
}

func (r *response) setDeadline(deadline time.Time) {
	r.deadline = deadline
	_ = r.controller.SetWriteDeadline(deadline)
}
