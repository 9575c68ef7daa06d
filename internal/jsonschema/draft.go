package jsonschema

import (
	"strconv"
	"strings"
)

// A draft is a version of JSON Schema. A later one is greater.
type draft int16

const (
	draft4    draft = 4
	draft6    draft = 6
	draft7    draft = 7
	draft2019 draft = 2019
	draft2020 draft = 2020

	// defaultDraft is the draft of a schema without $schema. Stored schemas depend on it.
	defaultDraft = draft7
)

// draftOf returns the draft that a $schema names. The URL is only compared, never
// fetched.
func draftOf(name string) (draft, bool) {
	name = strings.TrimSuffix(name, "#")
	if rest, ok := strings.CutPrefix(name, "https:"); ok {
		name = "http:" + rest
	}
	for _, d := range []draft{draft4, draft6, draft7, draft2019, draft2020} {
		if name == d.url() {
			return d, true
		}
	}
	return 0, false
}

func (d draft) String() string {
	switch d {
	case draft2019:
		return "2019-09"
	case draft2020:
		return "2020-12"
	default:
		return strconv.Itoa(int(d))
	}
}

func (d draft) url() string {
	if d >= draft2019 {
		return "http://json-schema.org/draft/" + d.String() + "/schema"
	}
	return "http://json-schema.org/draft-0" + d.String() + "/schema"
}

// idKeyword returns the keyword that sets the base URL of references.
func (d draft) idKeyword() string {
	if d == draft4 {
		return "id"
	}
	return "$id"
}

// dynamicKeyword returns the keyword of references whose target depends on the path to them.
// Drafts before 2019-09 have none.
func (d draft) dynamicKeyword() string {
	if d == draft2019 {
		return "$recursiveRef"
	}
	return "$dynamicRef"
}
