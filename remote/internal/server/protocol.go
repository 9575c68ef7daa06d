package server

import (
	"fmt"
	"mime"
	"net/http"
	"regexp"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
)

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
