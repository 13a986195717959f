# frozen_string_literal: true

require "active_support"
require "dotfill/each"
require "dotfill/program"

ActiveSupport.on_load(:active_record) { require "dotfill/active_record" }
