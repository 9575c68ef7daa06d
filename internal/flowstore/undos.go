package flowstore

// IsUndoing reports whether the flow is cancelled or being undone, and has not come to its end yet.
func (h Head) IsUndoing() bool { return (h.Cancel != nil || h.Undoing != nil) && h.End == nil }

// NotUndone returns the names of the current round's steps that have an undo which has not succeeded. It includes a step
// without an outcome if that may have had its effect.
func (h History) NotUndone() (names []string) {
	byName := make(map[string]Step, len(h.Steps))
	for _, step := range h.Steps {
		byName[step.Name] = step
	}
	isUndone := func(step Step) bool {
		for {
			undo, isStored := byName[UndoName(step.Name)]
			if !isStored || undo.HasSucceeded() {
				return isStored
			}
			step = undo // a child can have several undos: see [UndoName]
		}
	}
	for _, step := range h.Steps {
		mayHaveEffect := step.HasSucceeded() || step.IsInDoubt() || step.LacksResult() || step.Outcome == nil && step.IsBegun
		if step.HasUndo && mayHaveEffect && !isUndone(step) {
			names = append(names, step.Name)
		}
	}
	return names
}
