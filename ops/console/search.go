package console

import "strings"

// A searchPage is the data of search.html.
type searchPage struct {
	Text    string
	Records []record
	HasMore bool
}

func showSearch(r *request) (response, error) {
	data := searchPage{Text: r.query.Get("q")}
	if strings.TrimSpace(data.Text) != "" {
		page, err := r.store.search(r.Context(), data.Text)
		if _, isNoID := malformedInput(err); err != nil && !isNoID { // what can't be an id finds nothing
			return response{}, err
		}
		data.Records = r.rows(page.Items)
		data.HasMore = page.Next != ""
	}
	return response{template: "search", title: "Search", data: data}, nil
}
