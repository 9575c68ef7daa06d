package telemetry

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/valid"
)

// Headers are the headers of W3C Trace Context. Each is well-formed or empty, and there is no State without a Parent.
type Headers struct {
	Parent string // traceparent, of version 00
	State  string // tracestate
}

const (
	parentBytes     = len("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	maxStateEntries = 32
	maxStateBytes   = 512 // that are passed on; the standard asks for at least so many
	longStateEntry  = 128 // longer entries are the first to be dropped

	// packedVersion marks a stored text that has a tracestate after its traceparent. The standard lets later versions add
	// fields, which readers must skip.
	packedVersion = "fe"
)

var stateEntry = regexp.MustCompile(`^[a-z0-9][a-z0-9_*/@-]{0,255}=[\x20-\x2b\x2d-\x3c\x3e-\x7e]{1,256}$`)

// Parse checks headers that anybody may have written. It drops a malformed tracestate, and both if the traceparent is malformed.
func Parse(traceparent, tracestate string) Headers {
	parent := parseParent(strings.Trim(traceparent, " \t"))
	if parent == "" {
		return Headers{}
	}
	return Headers{Parent: parent, State: fitState(parseState(tracestate), maxStateBytes)}
}

// Stored returns the headers in a text of [Trace]. They are empty if it has another format.
func Stored(text string) Headers {
	if h, isPacked := unpack(text); isPacked {
		return h
	}
	return Parse(text, "")
}

// Pack returns the text that is stored for the headers.
func (h Headers) Pack() string {
	state := fitState(parseState(h.State), countersign.MaxTraceBytes-parentBytes-len("-"))
	if state == "" {
		return h.Parent
	}
	return packedVersion + h.Parent[len(packedVersion):] + "-" + state
}

func unpack(text string) (h Headers, isPacked bool) {
	if len(text) <= parentBytes || !strings.HasPrefix(text, packedVersion) {
		return Headers{}, false
	}
	h = Parse(text, text[parentBytes+len("-"):])
	return h, h.Parent != ""
}

// parseParent returns a traceparent as version 00, or "".
func parseParent(text string) string {
	if len(text) < parentBytes {
		return ""
	}
	fields := strings.Split(text[:parentBytes], "-")
	if len(fields) != 4 {
		return ""
	}
	for i, length := range [...]int{2, 32, 16, 2} {
		if len(fields[i]) != length || strings.Trim(fields[i], hexDigits) != "" {
			return ""
		}
	}
	version := fields[0]
	hasZeroID := strings.Trim(fields[1], "0") == "" || strings.Trim(fields[2], "0") == ""
	hasBadEnd := len(text) > parentBytes && (version == "00" || text[parentBytes] != '-')
	if version == "ff" || hasZeroID || hasBadEnd {
		return ""
	}
	flags := strings.IndexByte(hexDigits, fields[3][1]) & 3 // only "sampled" and "random" are defined
	return "00-" + fields[1] + "-" + fields[2] + "-0" + hexDigits[flags:flags+1]
}

const hexDigits = "0123456789abcdef"

// parseState returns the entries of a tracestate, or none if it is malformed.
func parseState(text string) (entries []string) {
	for entry := range strings.SplitSeq(text, ",") {
		entry = strings.Trim(entry, " \t")
		if entry == "" {
			continue
		}
		if len(entries) == maxStateEntries || !stateEntry.MatchString(entry) {
			return nil
		}
		entries = append(entries, entry)
	}
	return entries
}

// fitState joins entries. If they are too long, it drops whole ones from the end, the long ones first.
func fitState(entries []string, limit int) string {
	state := strings.Join(entries, ",")
	for len(state) > limit {
		drop := len(entries) - 1
		for i, entry := range entries {
			if len(entry) > longStateEntry {
				drop = i
			}
		}
		entries = slices.Delete(entries, drop, drop+1)
		state = strings.Join(entries, ",")
	}
	return state
}

// ContinueTrace returns the trace to store with the jobs of a remote caller, and a context in which the store's next
// operation continues it. stored is the text of the caller's own [countersign.Telemetry], and goes before the headers.
// Malformed arguments are ignored.
func ContinueTrace(ctx context.Context, stored, traceparent, tracestate string) (_ context.Context, trace string) {
	if valid.Text("trace", stored, countersign.MaxTraceBytes) != nil {
		stored = ""
	}
	headers := cmp.Or(Parse(traceparent, tracestate), Stored(stored))
	stored = cmp.Or(stored, headers.Pack())
	if stored == "" {
		return ctx, ""
	}
	return WithRemote(ctx, headers.Parent, headers.State), stored
}

// TraceHeaders returns the headers of W3C Trace Context for a job's stored trace. They are empty if that has another
// format.
func TraceHeaders(stored string) (traceparent, tracestate string) {
	headers := Stored(stored)
	return headers.Parent, headers.State
}

// metaSeparator stands between the trace and the metadata in the column trace. It is stored format.
const metaSeparator = "\x1e"

// JoinMeta returns the text for the column trace of a job or an effect. If both don't fit, the tracestate gives way to
// the metadata. A trace of another format is left out then.
func JoinMeta(trace string, values meta.Values) string {
	if values.IsZero() {
		if read, _ := SplitMeta(trace); read == trace { // otherwise its end would count as metadata
			return trace
		}
	}
	suffix := metaSeparator + meta.Stored(values)
	if room := countersign.MaxTraceBytes - len(suffix); len(trace) > room {
		headers, _ := unpack(trace)
		headers.State = fitState(parseState(headers.State), max(room-parentBytes-len("-"), 0))
		trace = headers.Pack()
	}
	return trace + suffix
}

// SplitMeta is the inverse of [JoinMeta].
func SplitMeta(column string) (trace string, values meta.Values) {
	at := strings.LastIndex(column, metaSeparator)
	if at < 0 {
		return column, meta.Values{}
	}
	values, ok := meta.ParseStored(column[at+len(metaSeparator):])
	if !ok {
		return column, meta.Values{}
	}
	return column[:at], values
}
