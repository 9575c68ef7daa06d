package conformance

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
)

var (
	methods   = (&pb.Scope{}).ProtoReflect().Descriptor().ParentFile().Services().ByName("Store").Methods()
	allRights = []remote.Right{remote.Record, remote.Work, remote.Define, remote.Append, remote.Read, remote.Register, remote.Operate, remote.SignalFlows, remote.CancelFlows, remote.ReadFlows}
	quiet     = slog.New(slog.DiscardHandler)
)

// A protocol is one way for a client to speak to a server.
type protocol struct {
	name        string
	options     remote.ClientOptions
	contentType func(text string) bool // recognises its requests
}

var (
	overGRPC    = protocol{"grpc", remote.ClientOptions{GRPC: true}, func(text string) bool { return strings.HasPrefix(text, "application/grpc") }}
	overJSON    = protocol{"json", remote.ClientOptions{JSON: true}, func(text string) bool { return strings.HasSuffix(text, "json") }}
	overDefault = protocol{"default", remote.ClientOptions{}, func(text string) bool { return strings.HasSuffix(text, "proto") }}
)

// A tally counts the calls that have reached a server, by method.
type tally struct {
	mu    sync.Mutex
	calls map[string]int
}

func (t *tally) add(method string, calls int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.calls == nil {
		t.calls = map[string]int{}
	}
	t.calls[method] += calls
}

func (t *tally) counts() map[string]int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.calls)
}

// A server serves one handle of a store on loopback.
type server struct {
	*httptest.Server
	handler *remote.Handler
}

// startServer counts only the calls that come in the protocol.
func startServer(db remote.Store, p protocol, calls *tally) (*server, error) {
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: authenticate, Logger: quiet})
	if err != nil {
		return nil, err
	}
	s := &server{handler: handler}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if nameEventStores(r) != nil {
			panic(http.ErrAbortHandler)
		}
		if p.contentType(r.Header.Get("Content-Type")) {
			calls.add(path.Base(r.URL.Path), 1)
		}
		handler.ServeHTTP(w, r)
	}))
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	return s, nil
}

func (s *server) stop() {
	s.handler.Close()
	s.CloseClientConnections()
	s.Close()
}

// eventStoresHeader tells authenticate which event stores a request names. The cases make up their names, and no scope stands for
// all event stores.
const eventStoresHeader = "Event-Stores"

func nameEventStores(r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.Header[eventStoresHeader] = eventStoresOf(r, body)
	return err
}

// A namingTransport sends that header too. The suite's proxy finds a request by its event store, which a lease token hides.
type namingTransport struct{ *http.Transport }

func (t namingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	defer func() { _ = r.Body.Close() }()
	named := r.Clone(r.Context())
	if err := nameEventStores(named); err != nil {
		return nil, err
	}
	return t.Transport.RoundTrip(named)
}

// tokenOf returns the token that authenticates a name.
func tokenOf(name string) string { return "name-" + hex.EncodeToString([]byte(name)) }

// authenticate gives the name in the token all rights in the event stores of the request.
func authenticate(r *http.Request) (remote.Caller, error) {
	digits, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer name-")
	if !ok {
		return remote.Caller{}, errors.New("the request has no token")
	}
	name, err := hex.DecodeString(digits)
	caller := remote.Caller{Name: string(name), Rights: allRights}
	for _, eventStore := range r.Header[eventStoresHeader] {
		caller.Scopes = append(caller.Scopes, countersign.Scope{EventStore: eventStore})
	}
	return caller, err
}

// eventStoresOf returns the default event store, and those in the fields and leases of a request.
func eventStoresOf(r *http.Request, body []byte) []string {
	found := []string{countersign.DefaultScope().EventStore}
	_ = protorange.Range(decodeRequest(r, body), func(p protopath.Values) error {
		last := p.Index(-1)
		text, isText := last.Value.Interface().(string)
		if !isText {
			return nil
		}
		if last.Step.Kind() == protopath.FieldAccessStep && last.Step.FieldDescriptor().Name() == "event_store" {
			found = append(found, text)
		} else if scope, _, err := wire.DecodeLease(text); err == nil {
			found = append(found, scope.EventStore)
		}
		return nil
	})
	return slices.DeleteFunc(found, func(name string) bool { return countersign.Application(name).Check() != nil })
}

// decodeRequest returns as much of a request as it can read. It is for the handler to refuse a malformed one.
func decodeRequest(r *http.Request, body []byte) protoreflect.Message {
	const envelope = 5 // the flags and the length before each message of gRPC, and of Connect's streams
	message := dynamicpb.NewMessage(methods.ByName(protoreflect.Name(path.Base(r.URL.Path))).Input())
	contentType := r.Header.Get("Content-Type")
	if strings.HasPrefix(contentType, "application/grpc") || strings.HasPrefix(contentType, "application/connect") {
		body = body[min(envelope, len(body)):]
	}
	if strings.HasSuffix(contentType, "json") {
		_ = protojson.Unmarshal(body, message)
	} else {
		_ = proto.Unmarshal(body, message)
	}
	return message
}
