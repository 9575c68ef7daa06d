package idempotency_test

import (
	"encoding/base64"
	"encoding/binary"
	"io"
	"net/http"
	"testing"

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
