package jsonschema

import "fmt"

// findings collects problems. If it is nil, nothing is collected, and the evaluation
// stops at the first problem.
type findings struct {
	problems []Problem
	bytes    int // the total size of the pointers; they can be long, because they contain member names

	maxProblems, maxBytes int // the first problem is collected whatever they are
}

const maxFindingBytes = 1 << 20

func (f *findings) full() bool {
	return len(f.problems) > 0 && (len(f.problems) >= f.maxProblems || f.bytes > f.maxBytes)
}

// An evaluation applies one schema to one value. Its methods for keywords return true
// if the evaluation must stop: because the result is known and no problems are
// collected, or because a limit is reached.
type evaluation struct {
	e     *evaluator
	x     instance
	found *findings
	ok    bool
}

// fail records a problem of the value and reports whether the evaluation must stop.
func (o *evaluation) fail(keyword, format string, args ...argument) bool {
	return o.failAt(o.x, keyword, format, args...)
}

func (o *evaluation) failAt(x instance, keyword, format string, args ...argument) bool {
	o.ok = false
	if o.found == nil || o.found.full() {
		return true
	}
	texts := make([]any, len(args))
	for i, a := range args {
		texts[i] = a.String()
	}
	pointer := o.e.tree.Pointer(x.node)
	o.found.bytes += len(pointer)
	o.found.problems = append(o.found.problems, Problem{
		Pointer: pointer, Keyword: keyword, Message: fmt.Sprintf(format, texts...),
	})
	return false
}

// check applies a subschema and reports whether the evaluation must stop.
func (o *evaluation) check(schema int32, x instance) bool {
	if o.e.evaluate(schema, x, o.found) {
		return false
	}
	o.ok = false
	return o.found == nil || o.found.full() || o.e.steps < 0
}
