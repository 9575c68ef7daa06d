package flowstore

// The timeline recognises these texts in stored errors and reasons, because no field has the same facts. They are
// stored format, and never change.
const (
	UndoErrorPrefix    = "the undo of step "          // begins the error of an undo's failed attempt
	FailedErrorPrefix  = "the flow has failed: "      // begins the last error of a failed flow's job
	ReasonParentUndone = "its parent is being undone" // is the reason with which a parent cancels its child
)
