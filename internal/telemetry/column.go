package telemetry

import (
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/meta"
)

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
