package jsonschema

// A Batch limits what the documents of one request cost together. Otherwise a thousand tiny
// documents could each take [MaxSteps], and each have [MaxProblems].
//
// Each document has its own allowance, which no other can use up: steps in proportion to its size,
// and its first problem. What it needs beyond that comes from the batch's reserve.
//
// The zero value is ready to use. It is not safe for concurrent use.
type Batch struct {
	// What was taken from the reserve.
	steps, problems, bytes int
}

// The reserve of a batch.
const (
	batchSteps    = 4 * MaxSteps
	batchProblems = 10 * MaxProblems
	batchBytes    = 2 * maxFindingBytes
)

// The steps of a document's own allowance.
const (
	stepsPerDocument = 10_000
	stepsPerByte     = 200
)

// Bind returns a copy of a schema whose validations count against the batch. Bind(nil) is nil.
func (b *Batch) Bind(s *Schema) *Schema {
	if s == nil {
		return nil
	}
	bound := *s
	bound.batch = b
	return &bound
}

// evaluate applies a schema to the evaluator's document. The only error is a [*WorkError].
func (b *Batch) evaluate(e *evaluator, s *Schema) ([]Problem, error) {
	// A pattern is charged for its worst case, which ordinary texts never reach. So the allowance
	// lets each byte pass the largest one.
	perByte := int64(stepsPerByte + s.patternSteps)
	allowance := int(min(stepsPerDocument+perByte*int64(len(e.tree.Doc)), MaxSteps))
	limit := min(allowance+batchSteps-b.steps, MaxSteps)
	found := findings{
		maxProblems: min(MaxProblems, batchProblems-b.problems),
		maxBytes:    min(maxFindingBytes, batchBytes-b.bytes),
	}
	e.nodes = s.nodes
	e.steps = limit
	e.evaluate(0, instance{}, &found)

	used := limit - max(e.steps, 0)
	b.steps += max(used-allowance, 0)
	b.problems += len(found.problems)
	b.bytes += found.bytes
	if e.steps < 0 {
		return nil, &WorkError{InBatch: limit < MaxSteps}
	}
	return sortProblems(found.problems), nil
}
