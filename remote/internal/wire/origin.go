package wire

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/registry"
)

// The optional headers of Attend. They are not fields of its message, because a server refuses fields that it does not know.
const (
	programHeader = "Countersign-Program"
	hostHeader    = "Countersign-Host"
	pidHeader     = "Countersign-Pid"
	versionHeader = "Countersign-Version"
	libraryHeader = "Countersign-Library"
)

const mostOriginBytes = 128 // of each value

// EncodeOrigin returns the headers that tell a server where a worker runs.
func EncodeOrigin(o registry.Origin) http.Header {
	h := http.Header{}
	set := func(name, value string) {
		if text := originText(value); text != "" {
			h.Set(name, text)
		}
	}
	set(programHeader, o.Program)
	set(hostHeader, o.Host)
	set(versionHeader, o.Version)
	set(libraryHeader, o.Library)
	if o.PID > 0 {
		set(pidHeader, strconv.Itoa(o.PID))
	}
	return h
}

// DecodeOrigin is the inverse of [EncodeOrigin]. It repairs or drops a bad value, because that must not keep a worker from its jobs.
func DecodeOrigin(h http.Header) registry.Origin {
	o := registry.Origin{
		Program: originText(h.Get(programHeader)),
		Host:    originText(h.Get(hostHeader)),
		Version: originText(h.Get(versionHeader)),
		Library: originText(h.Get(libraryHeader)),
	}
	if pid, err := strconv.ParseInt(h.Get(pidHeader), 10, 32); err == nil && pid > 0 {
		o.PID = int(pid)
	}
	return o
}

// originText returns a short text of printable ASCII, which is all that gRPC allows in a header.
func originText(s string) string {
	s = cutText(strings.TrimSpace(s), mostOriginBytes)
	s = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, s)
	return strings.TrimSpace(s)
}
