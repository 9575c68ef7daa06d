package jsonvalue_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/testing/cost"
)

// checkCost does with a document what a store does with a job's payload.
func checkCost(t *testing.T, doc []byte) {
	const fixed = 4 << 10 // counts as input, for what does not depend on the size
	cost.Check(t, fixed+len(doc), func() {
		var tree jsonvalue.Tree
		if tree.Parse(doc, jsonvalue.Limits{}) == nil {
			tree.Ambiguities(100)
			jsonvalue.Identity(nil, doc, true)
		}
	})
}

// Mutation alone does not make deep or wide documents, so this target repeats its input.
func FuzzCost(f *testing.F) {
	f.Add(`{"~~~~~~~~":`, `1e400`, `}`, uint8(250), uint8(100))
	f.Add(`[0,`, `{"\n":"Ä","\n":"\ud800"}`, `]`, uint8(100), uint8(200))
	f.Fuzz(func(t *testing.T, open, item, end string, depth, width uint8) {
		if len(open)+len(item)+len(end) > 100 {
			return
		}
		items := "[" + strings.Repeat(item+",", int(width)) + "0]"
		checkCost(t, []byte(strings.Repeat(open, int(depth))+items+strings.Repeat(end, int(depth))))
	})
}
