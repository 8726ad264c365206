"""Generates the requests, one module for each subject.

A function that returns a `Request` can be part of a pipeline. One that returns nothing sends its own requests.
A generator learns only from Kafka's responses, and never causes a race in Kafka, so a seed always gives the same sequence.
"""
