package console

import "github.com/countersign/countersign/occurrence"

// checkDeadlock names the flows that wait for each other.
func (d *diagnosis) checkDeadlock() error {
	if d.group.Deadlocked == 0 {
		return nil
	}
	return d.addFlows(stateDeadlocked, finding{
		Headline: d.countJobs(d.group.Deadlocked, "is deadlocked", "are deadlocked"),
		Advice:   "Later flows with their order keys wait too. To prevent it, let no child wait for a key that another parent can hold.",
	})
}

// checkUnread names the flows with unread signals.
func (d *diagnosis) checkUnread() error {
	if d.group.Unread == 0 {
		return nil
	}
	return d.addFlows(stateUnread, finding{
		Headline: d.countJobs(d.group.Unread, "has unread signals", "have unread signals"),
		Advice:   "The senders of these signals got no error, but no step has taken them.",
	})
}

// checkWarned names the flows whose round is large, or that continue without waiting.
func (d *diagnosis) checkWarned() error {
	if d.group.Warned == 0 {
		return nil
	}
	return d.addFlows(stateWarned, finding{
		Headline: d.countJobs(d.group.Warned, "has a warning about its rounds", "have a warning about their rounds"),
		Advice:   "Check where the code calls Continue. A warning goes away with its cause.",
	})
}

// addFlows adds a finding with the first flow in a state. Its note says what to do.
func (d *diagnosis) addFlows(state occurrence.State, f finding) error {
	filter := d.filterFor(state)
	items, err := d.firstItems(filter, 1)
	f.Samples = d.rows(items)
	f.Buttons = []button{{Label: "See all", URL: filterLink("list", filter)}}
	d.add(f)
	return err
}
