package main

func main() {
	var s suite
	records(&s)
	groups(&s)
	shareGroups(&s)
	transactions(&s)
	administration(&s)
	security(&s)
	s.main()
}
