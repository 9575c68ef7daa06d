package ack

import (
	"bytes"
	"slices"
	"strings"
)

// A Header is a header of a [Message], or what its broker calls an attribute or metadata. A value of another type than text or
// bytes, such as a number, is given as text.
type Header struct {
	Name  string
	Value []byte
}

// Headers are the headers of a [Message]. Names can repeat. They are in the broker's order if it has one, and otherwise sorted by name.
type Headers []Header

// Get returns the first value of a header, or "" if there is none. It ignores the case of the name, because senders and transports
// change that, but prefers a header that is spelled exactly so.
func (h Headers) Get(name string) string {
	at := slices.IndexFunc(h, func(header Header) bool { return header.Name == name })
	if at < 0 {
		at = slices.IndexFunc(h, func(header Header) bool { return strings.EqualFold(header.Name, name) })
	}
	if at < 0 {
		return ""
	}
	return string(h[at].Value)
}

// Values returns all values of a header, whatever the case of its name. The result is nil only if there is no such header, so it
// tells a missing header from an empty one.
func (h Headers) Values(name string) []string {
	var values []string
	for _, header := range h {
		if strings.EqualFold(header.Name, name) {
			values = append(values, string(header.Value))
		}
	}
	return values
}

// clone returns a copy for a handler, which may change it. The next attempt and the dead letter need what was sent.
func (h Headers) clone() Headers {
	cloned := slices.Clone(h)
	for i := range cloned {
		cloned[i].Value = bytes.Clone(cloned[i].Value)
	}
	return cloned
}
