"""Decides whether each column of text holds numbers or classes, and converts it. All kinds of tables share this.

A column's own cells decide. Only `?locale=` and the format in the training data settle what has two readings.

1. `evidence` counts the shapes of a column's cells, such as `1.111,11 €`. Python sees each shape once per batch.
2. `table_types` chooses between numbers and classes, and collects the class names.
3. `number_rules` finds the decimal mark and the unit of a column of numbers, or refuses it.
4. `kernels` converts the cells, with Arrow and NumPy.
"""
