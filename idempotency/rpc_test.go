package idempotency_test

import (
	"encoding/base64"
	"encoding/binary"
	"io"
	"net/http"
	"strconv"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func frame(flags byte, data string) string {
	return string(binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(data)))) + data
}

func asText(frame string) string { return base64.StdEncoding.EncodeToString([]byte(frame)) }

// The module internal/testing/suites/stack tests each code with connect-go. These are the forms of other servers.
func TestCodeOfACallDecidesWhatIsKept(t *testing.T) {
	const web, text = "application/grpc-web+proto", "application/grpc-web-text"
	message, unavailable, ok := frame(0, "hi"), frame(0x80, "grpc-message: no\r\ngrpc-status: 14\r\n"), frame(0x80, "grpc-status:0")
	for name, c := range map[string]struct {
		contentType, body, trailer string
		status                     int
		isStored                   bool
	}{
		"declared trailer":              {"application/grpc", message, "13", 200, false},
		"declared success":              {"application/grpc", message, "0", 200, true},
		"code of the future":            {"application/grpc", "", "17", 200, false},
		"negative code":                 {"application/grpc", "", "-1", 200, false},
		"last frame":                    {web, message + unavailable, "", 200, false},
		"message that looks like one":   {web, frame(0, unavailable) + ok, "", 200, true},
		"truncated frame":               {web, message + unavailable[:9], "", 200, true},
		"text":                          {text, asText(message) + asText(unavailable), "", 200, false},
		"text of a success":             {text, asText(message) + asText(ok), "", 200, true},
		"other type":                    {"application/octet-stream", unavailable, "", 200, true},
		"other compression":             {web, frame(0x81, "zstd"), "", 503, false},
		"other compression and message": {web, message + frame(0x81, "zstd"), "", 200, true},
	} {
		h := behind(memory.New(), func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", c.contentType)
			w.Header().Set("Trailer", "Grpc-Status")
			_, _ = io.WriteString(w, c.body)
			if c.trailer != "" {
				w.Header().Set("Grpc-Status", c.trailer)
			}
		}, quiet)
		assert.Equal(t, c.status, serve(h, newRequest("key", "/orders/1", "")).Code, name)
		assert.Equal(t, c.isStored, serve(h, newRequest("key", "/orders/1", "")).Header().Get(replayed) == "true", name)
	}
}

// A stream has sent two receipts, and then ends with a code. Its retry must get the same body.
func TestStreamSendsItsMessagesOnlyIfItsRowsAreCommitted(t *testing.T) {
	receipts := frame(0, "first") + frame(0, "second")
	asBytes := func(frames string) string { return frames }
	webEnd := func(number, _ string) string { return frame(0x80, "grpc-status: "+number+"\r\n") }
	for contentType, protocol := range map[string]struct {
		end    func(number, name string) string
		encode func(frames string) string
	}{
		"application/grpc+proto":     {func(_, _ string) string { return "" }, asBytes},
		"application/grpc-web+proto": {webEnd, asBytes},
		"application/grpc-web-text":  {webEnd, asText},
		"application/connect+proto": {
			func(_, name string) string { return frame(0x02, `{"error":{"code":"`+name+`"}}`) }, asBytes,
		},
	} {
		for _, c := range []struct {
			number, name  string
			callsKeepRows bool
		}{
			{number: "13", name: "internal"},
			{number: "8", name: "resource_exhausted"},
			{number: "5", name: "not_found"},
			{number: "5", name: "not_found", callsKeepRows: true},
		} {
			end := protocol.end(c.number, c.name)
			whole := protocol.encode(receipts + end)
			h := behind(memory.New(), func(w http.ResponseWriter, r *http.Request) {
				if c.callsKeepRows {
					idempotency.KeepRows(r.Context())
				}
				w.Header().Set("Content-Type", contentType)
				if end != "" {
					w.Header().Set("Content-Length", strconv.Itoa(len(whole)))
				}
				_, _ = io.WriteString(w, whole)
				if end == "" {
					w.Header().Set(http.TrailerPrefix+"Grpc-Status", c.number)
				}
			}, quiet)
			want := protocol.encode(end)
			if c.callsKeepRows {
				want = whole
			}
			for range 2 {
				got := serve(h, newRequest("key", "/orders/1", ""))
				assert.Equal(t, want, got.Body.String(), "%s, %+v", contentType, c)
				assert.Contains(t, []string{"", strconv.Itoa(len(want))}, got.Header().Get("Content-Length"))
				if end == "" {
					assert.Equal(t, c.number, got.Header().Get(http.TrailerPrefix+"Grpc-Status"))
				}
			}
		}
	}
}
