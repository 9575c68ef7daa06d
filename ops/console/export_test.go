package console

// DecodeField lets a test read the records that a form carries.
var DecodeField = decodeField

// Entrances returns each way into the console: "GET page" and "POST page" for the routes, and "action NAME" and
// "bulk NAME" for the actions.
func Entrances() (all []string) {
	for name, r := range routes {
		all = append(all, "GET "+name)
		if r.post != nil {
			all = append(all, "POST "+name)
		}
	}
	for action, v := range verbs {
		all = append(all, "action "+string(action))
		if v.BulkLabel != "" {
			all = append(all, "bulk "+string(action))
		}
	}
	return all
}
