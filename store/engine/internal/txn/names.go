package txn

// Names is a set of names that are not empty, such as the ids that a user's transaction has enqueued. Most transactions
// have only one, which needs no map. The zero value is empty. It is not safe for concurrent use.
type Names struct {
	first  string
	others map[string]struct{}
}

// Add adds a name, and reports whether it is new.
func (s *Names) Add(name string) (isNew bool) {
	switch s.first {
	case "":
		s.first = name
		return true
	case name:
		return false
	}
	before := len(s.others)
	Put(&s.others, name, struct{}{})
	return len(s.others) > before
}
