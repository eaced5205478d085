# Separators of lists and clauses.

list = { ", " }
clauses = { " ; " }
