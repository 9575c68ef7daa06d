package server

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

func TestMistakesInTheProtocolAreRefused(t *testing.T) {
	const grpc, stream = "application/grpc", "application/connect+json"
	cases := map[string]struct {
		method, body string
		headers      []string
	}{
		"deflate":                 {"ReadCapabilities", "{}", []string{"Content-Encoding", "deflate"}},
		"no gzip":                 {"ReadCapabilities", "{}", []string{"Content-Encoding", "gzip"}},
		"cut gzip":                {"ReadCapabilities", gzipped(t, "{}")[:15], []string{"Content-Encoding", "gzip"}},
		"Latin-1":                 {"ReadCapabilities", "{}", []string{"Content-Type", "application/json; charset=ISO-8859-1"}},
		"broken parameter":        {"ReadCapabilities", "{}", []string{"Content-Type", "application/json; charset"}},
		"fraction in a timeout":   {"ReadCapabilities", "{}", []string{"Connect-Timeout-Ms", "1500.0"}},
		"negative timeout":        {"ReadCapabilities", "{}", []string{"Connect-Timeout-Ms", "-1"}},
		"version":                 {"ReadCapabilities", "{}", []string{"Connect-Protocol-Version", "2"}},
		"gRPC: snappy":            {"ReadCapabilities", enveloped(0, ""), []string{"Content-Type", grpc, "Grpc-Encoding", "snappy"}},
		"gRPC: timeout":           {"ReadCapabilities", enveloped(0, ""), []string{"Content-Type", grpc, "Grpc-Timeout", "15"}},
		"gRPC: no message":        {"ReadCapabilities", "", []string{"Content-Type", grpc}},
		"gRPC: two messages":      {"ReadCapabilities", enveloped(0, "") + enveloped(0, ""), []string{"Content-Type", grpc}},
		"gRPC: cut message":       {"ReadCapabilities", enveloped(0, "abc")[:6], []string{"Content-Type", grpc}},
		"gRPC: flags":             {"ReadCapabilities", enveloped(128, ""), []string{"Content-Type", grpc}},
		"gRPC: unnamed gzip":      {"ReadCapabilities", enveloped(1, gzipped(t, "")), []string{"Content-Type", grpc}},
		"stream: no envelope":     {"Attend", `{"worker":"w"}`, []string{"Content-Type", stream}},
		"stream: brotli":          {"Attend", enveloped(0, "{}"), []string{"Content-Type", stream, "Connect-Content-Encoding", "br"}},
		"stream: unknown version": {"Attend", enveloped(0, "{}"), []string{"Content-Type", stream, "Connect-Protocol-Version", "2"}},
	}
	synctest.Test(t, func(t *testing.T) {
		s := serveNothing(t)
		s.admin(overJSON)
		for name, c := range cases {
			w := s.handle("admin", c.method, strings.NewReader(c.body), c.headers...)
			told := kindOf(w) + w.Result().Trailer.Get("Countersign-Kind") + w.Body.String() // a stream has it in its last message
			assert.Contains(t, told, "refused", name)
		}
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, Path+"ReadCapabilities", nil))
		assert.Equal(t, "refused", kindOf(w))
		assert.Empty(t, s.journal.String())
		s.requireFreeMemory()
	})
}

func TestOtherSpellingsOfTheProtocolAreAccepted(t *testing.T) {
	const request = `{"trigger":"mail","idempotencyId":"1","payload":{}}`
	synctest.Test(t, func(t *testing.T) {
		s := serve(t, newStore(t))
		s.admin(overJSON)
		for body, headers := range map[string][]string{
			request:             {"Content-Type", "Application/JSON; charset=utf8; version=1"},
			gzipped(t, request): {"Content-Encoding", "gzip"},
			gzipped(t, request[:9]) + gzipped(t, request[9:]+strings.Repeat(" ", smallBytes)): {"Content-Encoding", "gzip"},
			enveloped(1, gzipped(t, request)):                                                 {"Content-Type", "application/grpc+json", "Grpc-Encoding", "gzip"},
			enveloped(0, request):                                                             {"Content-Type", "application/grpc-web+json", "Grpc-Encoding", "gzip"},
		} {
			w := s.handle("admin", "RecordOccurrence", strings.NewReader(body), headers...)
			assert.Contains(t, w.Body.String(), `"alreadyRecorded"`, headers)
		}
		s.requireFreeMemory()
	})
}

// nginx takes a response with the length 0 for complete, and drops its trailers.
func TestEarlyRefusalOverGRPCHasNoLength(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serveNothing(t)
		s.grant(Caller{Name: "nobody", Scopes: []countersign.Scope{whole}})
		for token, want := range map[string]string{"wrong": "unauthenticated", "nobody": "denied"} {
			res, _ := s.dial(overGRPC, token).post("ReadEvents", enveloped(0, ""), "Content-Type", "application/grpc")
			require.Equal(t, want, res.Trailer.Get("Countersign-Type"))
			assert.NotEmpty(t, res.Trailer.Get("Grpc-Status"))
			assert.Empty(t, res.Header.Get("Content-Length"))
		}
	})
}

// If the call ended first, the rest of the request would cause a reset, which nginx passes on in place of the refusal.
func TestEarlyRefusalOverGRPCWaitsBrieflyForTheEndOfItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveNothing(t).dial(overGRPC, "wrong")
		for _, sending := range []time.Duration{discardTimeout / 2, time.Hour} {
			body, w := io.Pipe()
			end := timer.AfterFunc(sending, func() { w.Close() })
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://server.test"+Path+"ReadEvents", body)
			require.NoError(t, err)
			req.Header.Set("Content-Type", "application/grpc")
			began := time.Now()
			res, err := c.http.Do(req)
			require.NoError(t, err)
			assert.Equal(t, min(sending, discardTimeout), time.Since(began))
			end.Stop()
			w.Close()
			_, err = io.Copy(io.Discard, res.Body)
			require.NoError(t, err)
			require.NoError(t, res.Body.Close())
			assert.Equal(t, "refused", res.Trailer.Get("Countersign-Kind"))
		}
	})
}
